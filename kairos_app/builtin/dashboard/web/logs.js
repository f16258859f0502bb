// The dialog that follows the log of a machine's agent, or of its Kubernetes.
import { perform, readOutput } from "./actions.js";
import { buttons, open } from "./dialog.js";
import { h } from "./dom.js";
import { shellCommand } from "./format.js";
import { Output } from "./output.js";

const SOURCES = { "": "Agent", engine: "Kubernetes" };
const LINES = "200"; // lines from before the dialog was opened

export const openLogs = (machine) => perform(() => ({
  name: "logs", title: `Logs of ${machine.label}`, start: () => followLog(machine, ""),
  effect: "This command follows the agent's log. For the Kubernetes log, add --engine.", command: shellCommand("kairos", "logs", "--follow", machine.peer),
}));

async function followLog(machine, source, isSwitch = false) {
  const output = new Output(`${SOURCES[source]} log`);
  const choices = Object.entries(SOURCES).map(([each, label]) =>
    h("button", { type: "button", "aria-pressed": String(each === source), onclick: () => followLog(machine, each, true) }, label));
  const signal = open(`Logs of ${machine.label}`, buttons(choices), output.elements);
  if (isSwitch) choices.find((choice) => choice.ariaPressed === "true").focus();
  output.lines.classList.add("log");
  output.setStatus("plain", "Following. The machine removes secrets from its log.");
  const result = await readOutput({ name: "logs", values: { node: machine.peer, source, lines: LINES, follow: "follow" } }, output, signal);
  if (result) output.setStatus(result.exit ? "wrong" : "plain", `${result.exit ? "Cannot read the log" : "The log has ended"}. To try again, select “${SOURCES[source]}”.`);
}
