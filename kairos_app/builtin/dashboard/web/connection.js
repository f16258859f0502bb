// Shows whether the page is current and signed in, on the page and in every dialog.
import { wasLinkRefused } from "./api.js";
import { banner } from "./dialog.js";
import { $, copyable, render } from "./dom.js";
import { clock } from "./format.js";
import { overview } from "./latest.js";

export const SIGN_IN = "kairos dashboard";
const CONTROLS = ".bar button, #do-upgrade, #do-backup, #do-restore, #rollout button, .needs-link button";
let link = "none", updatedAt = 0, isSignedIn = null; // null until the agent has said it

/** Returns true if the page hears from the agent, and the agent from the cluster. */
export const hasContact = () => link === "live" && overview.verdict.mood !== "lost";
export const lastUpdate = () => clock(updatedAt);

/** `state` is "live" after each event, "stale" if the events have stopped, and "none" before the first one. */
export function setLink(state) {
  if (state === "live") updatedAt = Date.now() / 1000;
  if (state === link) return;
  link = document.documentElement.dataset.link = state;
  for (const button of document.querySelectorAll(CONTROLS)) button.disabled = state !== "live";
  show();
}

export function setSignedIn(value) {
  isSignedIn = value;
  show();
}

function show() {
  const isBridge = overview?.me.kind === "operator";
  let notice = [];
  if (link === "stale") {
    notice = [`Out of date: Kairos has not answered since ${lastUpdate()}.`, isBridge && "To open the dashboard again, run:"];
  } else if (isSignedIn === false && wasLinkRefused()) {
    notice = ["This link was already used, or has expired, so you are not signed in.", "For a new link, run:"];
  } else if (isSignedIn === false && isBridge) {
    notice = ["You are not signed in.", "To run actions from this page, sign in with:"];
  }
  const [text, advice] = notice;
  for (const element of [$("session"), banner]) {
    element.hidden = !text;
    render(element, notice, () => [text, advice && ` ${advice} `, advice && copyable(SIGN_IN)]);
  }
  if (link === "none") $("session").hidden = true; // the summary says it
}
