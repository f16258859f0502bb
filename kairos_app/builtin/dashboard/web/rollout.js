// Shows the current rollout with its controls, and starts an upgrade. A plugin provides the route, so it may not exist.
import { perform } from "./actions.js";
import { getOptional, throttle } from "./api.js";
import { command, form, hint, open } from "./dialog.js";
import { $, h, keepFocus, render, setText } from "./dom.js";
import { joinNames, sentence, shellCommand } from "./format.js";

const INTERVAL = 2000; // ms between two requests
const SHOWN = 12; // machines that the panel names
const TONES = { running: "forming", paused: "note", halted: "wrong", waiting: "note", complete: "well", incomplete: "note", aborted: "plain" };
const STEP_TONES = { failed: "wrong", reverting: "wrong", draining: "forming", applying: "forming", done: "well" };
const URGENCY = ["wrong", "forming", "plain", "well"];
const EFFECTS = {
  pause: "The current turn finishes. Then no other machine changes until you resume the rollout.",
  resume: "The rollout continues with the remaining machines, and retries those that failed.",
  abort: "The current turn finishes. Then the rollout ends. Machines that are done keep the change.",
};
let current = null, hasVersions = false, mayUpgrade = false;
let dismissed = null; // IDs of the rollouts that had ended when the page was opened, or that the user has dismissed

/** A complete rollout still changes its offline machines when they return, unless it is aborted. */
const isWaiting = ({ pending }) => pending.length > 0;
const isOpen = ({ status }) => status !== "complete" && status !== "aborted";
const hasEnded = (rollout) => !isOpen(rollout) && !isWaiting(rollout);

const showUpgrade = () => { $("do-upgrade").hidden = !(hasVersions && mayUpgrade); };

export function showRollout({ offers }) {
  mayUpgrade = offers.upgrade;
  showUpgrade();
  refresh();
}

const refresh = throttle(INTERVAL, async () => {
  const answer = await getOptional("rollouts");
  if (answer === undefined) return;
  const rollouts = answer?.rollouts ?? [];
  dismissed ??= new Set(rollouts.filter(hasEnded).map((each) => each.id));
  hasVersions = Boolean(answer?.machines?.some((machine) => machine.kubernetes));
  showUpgrade();
  show(rollouts.findLast((each) => each.status === "running") ?? rollouts.findLast(isOpen)
    ?? rollouts.findLast(isWaiting) ?? rollouts.findLast((each) => !dismissed.has(each.id)));
});

function show(rollout) {
  current = rollout;
  $("rollout").hidden = !rollout;
  if (!rollout) return;
  const { title, status, message, machines } = rollout, done = machines.filter((each) => each.step === "done").length;
  const word = isWaiting(rollout) ? "waiting" : status === "complete" && rollout.missed ? "incomplete" : status;
  const total = machines.length + rollout.missed;
  $("rollout").dataset.tone = TONES[word];
  setText($("rollout-title"), title);
  setText($("rollout-status"), word);
  setText($("rollout-count"), total ? `${done} of ${total} done` : "its machines were removed");
  setText($("rollout-message"), status === "paused" ? "" : sentence(message, machines));
  Object.assign($("rollout-progress"), { max: total || 1, value: done });
  render($("rollout-machines"), machines, () => listSteps(machines));
  setText($("do-rollout"), hasEnded(rollout) ? "Dismiss" : status === "running" ? "Pause…" : "Resume…"); // one button, so that it keeps the focus
  keepFocus(() => {
    $("do-rollout").hidden = isWaiting(rollout);
    $("do-abort").hidden = hasEnded(rollout);
  });
}

/** Lists the machines in the order of their turns. A long list keeps those that have failed or are changing. */
function listSteps(machines) {
  const toneOf = (machine) => STEP_TONES[machine.step] ?? "plain", rank = (machine) => URGENCY.indexOf(toneOf(machine));
  const shown = new Set(machines.toSorted((a, b) => rank(a) - rank(b)).slice(0, SHOWN)), more = machines.length - shown.size;
  const items = machines.filter((each) => shown.has(each)).map((each) => h("li", { "data-tone": toneOf(each) }, each.name, " ", h("b", null, each.step)));
  return more ? [...items, h("li", { class: "none" }, `and ${more} more`)] : items;
}

function control(verb) {
  const effect = isWaiting(current) ? `Offline machines do not make the change when they return: ${joinNames(current.pending)}.` : EFFECTS[verb];
  const { id, kind, title } = current, label = `${verb[0].toUpperCase()}${verb.slice(1)}`;
  perform(() => ({
    name: `${verb}-rollout`, values: { kind }, title: `${label} “${title}”`, effect, label: `${label} the rollout`, isDangerous: verb === "abort",
    command: shellCommand("kairos", "rollout", verb, kind), onEnd: () => refresh(true),
    obstacle: (current?.id !== id || hasEnded(current)) && "The plan has changed, so nothing was done: this rollout has ended.",
  }));
}

function dismiss() {
  dismissed.add(current.id);
  show(null);
  $("machines").focus({ preventScroll: true });
}

export function openUpgrade({ machines }) {
  const running = [...new Set([...machines.values()].map((each) => each.details?.kubernetes).filter(Boolean))];
  const input = (properties) => h("input", { autocomplete: "off", autocapitalize: "none", spellcheck: "false", ...properties });
  const version = input({ required: true, pattern: "v?\\d[\\w.+\\-]*", title: "A version, such as v1.34.1" }), from = input({ pattern: "(https?:/)?/.*", title: "A URL or an absolute path" });
  open("Upgrade Kubernetes", running.length > 0 && h("p", null, `The cluster runs ${joinNames(running)}.`),
    form([h("label", null, "New version", version), h("label", null, "Mirror (optional)", from)], "Show the plan", () => perform(() => ({
      name: "upgrade-kubernetes", values: { version: version.value, from: from.value }, title: `Upgrade Kubernetes to ${version.value}`, label: "Start the upgrade",
      effect: "Kairos takes a backup. Then it upgrades the masters one at a time, and then the workers.",
      command: shellCommand("kairos", "upgrade", "kubernetes", version.value, from.value && "--from", from.value),
    }))),
    hint("To upgrade Kairos itself, run this with the archives of a release:"), command("kairos upgrade agent kairos-*-linux-*.tar.gz"));
}

$("do-rollout").addEventListener("click", () => (hasEnded(current) ? dismiss() : control(current.status === "running" ? "pause" : "resume")));
$("do-abort").addEventListener("click", () => control("abort"));
