// Shows the work in progress: rollouts, restores, moves of volumes, removals and replacements.
import { $, copyable, h, render } from "./dom.js";

const TONES = { running: "forming", waiting: "note", paused: "note", halted: "wrong" };
const SHOWN = 5; // machines that are named for one activity
let activities = [];

export function showActivities(overview) {
  activities = (overview.activities ?? []).map((each) => ({ ...each, names: listNames(each.machines, overview.machines) }));
  $("activities").hidden = !activities.length;
  render($("activity-list"), activities, () => activities.map(item));
}

/** Returns a warning about other work on the machines of an action, or false. */
export function overlapWarning({ node, kind }) {
  const rollouts = kind ? activities.filter((each) => each.kind === "rollout") : [];
  const peers = new Set([node, ...rollouts.flatMap((each) => each.machines)]);
  const others = activities.filter((each) => !rollouts.includes(each) && each.machines.some((peer) => peers.has(peer)));
  return others.length > 0 && [h("p", null, "Other work is in progress on the same machines:"), h("ul", { class: "activities" }, others.map(item))];
}

function listNames(peers, machines) {
  const names = peers.slice(0, SHOWN).map((peer) => nameOf(peer, machines.get(peer))).join(", ");
  return peers.length > SHOWN ? `${names} and ${peers.length - SHOWN} more` : names;
}

function nameOf(peer, machine) {
  if (!machine) return peer.slice(-8);
  return machine.alive ? machine.label : `${machine.label} (offline)`;
}

function item({ title, state, message, names, follow_command, stop_command }) {
  const command = (label, text) => text && h("p", { class: "remedy" }, label, copyable(text));
  return h("li", { "data-tone": TONES[state] },
    h("p", null, h("strong", null, title), " ", h("b", null, state), message && ` · ${message}`),
    names && h("p", { class: "remedy" }, `Machines: ${names}`),
    command("To follow it: ", follow_command), command("To stop it: ", stop_command));
}
