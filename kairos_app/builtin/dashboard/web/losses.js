// Shows what the loss of a machine would stop. A plugin provides the route, so it may not exist.
import { advice } from "./advice.js";
import { getOptional, throttle } from "./api.js";
import { $, h, render } from "./dom.js";
import { sentence } from "./format.js";

const INTERVAL = 60_000; // ms between two requests; a master reads all pods for each
let machines = [], lastState;

const refresh = throttle(INTERVAL, async () => {
  const findings = (await getOptional("loss-risks")) ?? [];
  $("loss-box").hidden = !findings.length;
  render($("losses"), findings, () => findings.map(item));
});

/** Fetches the findings if they are old, or if a machine has become ready or has stopped being so. */
export function showLosses(overview) {
  const state = `${overview.counts.ready} ${overview.counts.machines}`;
  machines = [...overview.machines.values()];
  refresh(state !== lastState);
  lastState = state;
}

/** Fills an element with the findings about one machine. It stays empty if no master answers. */
export async function showLossOf(machine, element) {
  const findings = (await getOptional(`loss-risks?machine=${encodeURIComponent(machine.name)}`)) ?? [];
  if (findings.length) element.replaceChildren(h("h3", null, "If this machine is lost"), h("ul", { class: "losses" }, findings.map(item)));
}

function item({ message, remedy, commands }) {
  return h("li", null, h("p", null, advice(sentence(message, machines))),
    remedy && h("p", { class: "remedy" }, advice(commands.some((each) => remedy.startsWith(each)) ? remedy : remedy[0].toUpperCase() + remedy.slice(1), commands)));
}
