// Turns the agent's values into the dashboard's text and colours.
import { clock } from "./dom.js";

const TONES = { ready: "well", idle: "plain", unknown: "plain", removed: "plain", "no-master": "note", stopped: "note", leaving: "note", failed: "wrong", silent: "wrong" };
const collator = new Intl.Collator(undefined, { numeric: true }), joiner = new Intl.ListFormat("en-GB");

export const toneOf = (machine) => TONES[machine.state] ?? "forming";
export const isMaster = (machine) => Boolean(machine.role?.startsWith("master"));
export const byName = (a, b) => collator.compare(a.label, b.label);
export const shorten = (text, most) => (text.length > most ? `${text.slice(0, most - 1)}…` : text);

export function list(names) {
  const shown = names.length > 3 ? [...names.slice(0, 2), `${names.length - 2} more`] : names;
  return joiner.format(shown);
}

/** Capitalizes a finding and adds a full stop. A machine's name is not capitalized. */
export function sentence(text, machines = []) {
  if (!text) return "";
  const [word] = text.split(/[ ,:]/), isName = /[\d/]/.test(word) || machines.some((each) => each.name === word);
  return (isName ? text : text[0].toUpperCase() + text.slice(1)).replace(/([^.?!:\s])$/, "$1.");
}

export function doing({ alive, state, message, silent_since }) {
  if (state === "removed") return "removed from the cluster";
  if (alive) return state === "no-master" ? "no master serves the cluster" : message;
  return state === "arriving" ? "no contact yet" : `unreachable${silent_since ? ` since ${clock(silent_since)}` : ""}`;
}

export function wayOf({ tunnel, peer }, me) {
  if (peer === me.peer) return "this machine";
  return tunnel ? { direct: "direct", waiting: "connecting", relayed: `through ${tunnel.relay}` }[tunnel.way] : "–";
}
