// Shows what the loss of a machine would stop. A plugin provides the route, so it may not exist.
import { getOptional, throttle } from "./api.js";
import { $, copyable, h, render } from "./dom.js";
import { sentence } from "./format.js";

const INTERVAL = 60_000; // ms between two requests; a master reads all pods for each
const PLAIN_COMMAND = /^(?:kairos|kubectl) [\w ./=:@+-]+$/; // users paste it into a shell, so it has no metacharacters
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
  return h("li", null, h("p", null, sentence(message, machines)), remedy && h("p", { class: "remedy" }, advice(remedy, commands)));
}

/** Returns the parts of a remedy, with a button in the place of each command. */
function advice(remedy, commands) {
  const parts = [];
  let rest = remedy[0].toUpperCase() + remedy.slice(1);
  for (const command of commands.filter((each) => PLAIN_COMMAND.test(each))) {
    const at = rest.indexOf(command);
    if (at < 0) continue;
    parts.push(rest.slice(0, at), copyable(command));
    rest = rest.slice(at + command.length);
  }
  return [...parts, rest];
}
