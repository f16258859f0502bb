// Shows the rollout that is running, paused or halted. The route comes from a plugin, so it may not exist.
import { get } from "./api.js";
import { $, copyable, fill, h, say } from "./dom.js";
import { sentence } from "./words.js";

const INTERVAL = 2000; // ms between two requests
const SHOWN = 12; // machines that the panel names
const TONES = { running: "forming", paused: "note", halted: "wrong" };
const STEP_TONES = { failed: "wrong", reverting: "wrong", draining: "forming", applying: "forming", done: "well" };
const URGENCY = ["wrong", "forming", "plain", "well"];
const COMMANDS = { running: ["pause"], paused: ["resume", "abort"], halted: ["resume", "abort"] };
let nextAt = 0;

/** Updates the panel, at most once per INTERVAL. Call it for each event of the overview. */
export async function refreshRollout() {
  if (document.hidden || performance.now() < nextAt) return;
  nextAt = Infinity;
  const answer = await get("rollouts").catch((error) => ({ rollouts: [], isMissing: error.status === 404 }));
  if (!answer.isMissing) nextAt = performance.now() + INTERVAL;
  const open = answer.rollouts.filter((each) => Object.hasOwn(TONES, each.status));
  show(open.findLast((each) => each.status === "running") ?? open.at(-1));
}

function show(rollout) {
  $("rollout").hidden = !rollout;
  if (!rollout) return;
  const { title, status, message, machines } = rollout, done = machines.filter((each) => each.step === "done").length;
  $("rollout").dataset.tone = TONES[status];
  say($("rollout-title"), title);
  say($("rollout-status"), status);
  say($("rollout-count"), `${done} of ${machines.length} done`);
  say($("rollout-message"), status === "paused" ? "" : sentence(message, machines));
  Object.assign($("rollout-progress"), { max: machines.length || 1, value: done });
  fill($("rollout-machines"), machines, () => list(machines));
  fill($("rollout-commands"), status, () => COMMANDS[status].map((verb) => copyable(`kairos rollout ${verb}`)));
}

/** Lists the machines in the order of their turns. Of many, it keeps those that have failed or are changing. */
function list(machines) {
  const toneOf = (machine) => STEP_TONES[machine.step] ?? "plain", rank = (machine) => URGENCY.indexOf(toneOf(machine));
  const shown = new Set(machines.toSorted((a, b) => rank(a) - rank(b)).slice(0, SHOWN)), more = machines.length - shown.size;
  const items = machines.filter((each) => shown.has(each)).map((each) => h("li", { "data-tone": toneOf(each) }, each.name, " ", h("b", null, each.step)));
  return more ? [...items, h("li", { class: "none" }, `and ${more} more`)] : items;
}
