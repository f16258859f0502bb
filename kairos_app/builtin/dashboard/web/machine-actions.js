// The actions on machines: add, approve, restart, set role, replace, remove and revoke.
// Commands identify a machine by its peer ID, because its name is untrusted text and may not be unique.
import { perform } from "./actions.js";
import { send } from "./api.js";
import { button, command, form, hint, open, select } from "./dialog.js";
import { h, render } from "./dom.js";
import { isMaster, shellCommand, shorten } from "./format.js";
import { latest, overview } from "./latest.js";

const ROLES = { auto: "Let the network decide", worker: "Worker", master: "Master", "master/ha": "Additional master", none: "No Kubernetes" };
const RESTARTS = { "": "The Kairos agent", engine: "Kubernetes", reboot: "The whole machine" };
const RESTART_EFFECTS = {
  "": "The Kairos agent restarts. Kubernetes keeps running.",
  engine: "Kubernetes restarts on this machine.",
  reboot: "The machine is drained, and then reboots.",
};
const NO_COPIES = "Its local volumes and the backups that it holds are lost. To list all that goes with it, and to copy the backups first, run “kairos node remove” instead.";
const pending = h("div", { class: "pending" }); // part of the dialog "Add a machine"

/** Returns why no action on a machine is possible, or false. */
function obstacleFor({ peer, label }) {
  if (!overview.machines.has(peer)) return `${label} is no longer in the cluster, so nothing was done.`;
  return overview.machines.get(peer).state === "unknown" && `No machine answers, so the state of ${label} is unknown. Nothing was done.`;
}

/** Starts an action that `describe` derives from the machine's newest data. */
const performOn = (machine, describe) => perform(() => {
  const action = describe(latest(machine));
  return { ...action, obstacle: obstacleFor(machine) || action.obstacle };
});

/** Opens the dialog in which the user chooses the details of an action on a machine. */
function openChoice(machine, title, content) {
  const obstacle = obstacleFor(machine);
  open(title, obstacle ? h("p", { role: "alert" }, obstacle) : content);
}

export function openAddMachine() {
  const host = h("input", { required: true, placeholder: "user@192.168.1.20", autocomplete: "off", autocapitalize: "none", spellcheck: "false",
    pattern: "\\s*[\\w\\[][\\w@.:\\/\\[\\]\\-]*\\s*", title: "HOST, USER@HOST or ssh://USER@HOST:PORT" });
  open("Add a machine", pending, h("p", null, "Kairos connects to the machine with SSH, checks it, and installs the agent and Kubernetes."),
    form(h("label", null, "SSH address", host), "Continue", () => addMachine(host.value.trim())),
    hint("SSH must know the host key, and log in with your key. The user must be root, or have sudo without a password."),
    hint("Without SSH: install Kairos on the machine, copy the cluster's configuration file to /etc/kairos/, and run:"), command("sudo kairos install"));
}

export function showPending({ visitors }) {
  render(pending, visitors, () => (visitors.length ? [h("h3", null, "Waiting for approval"), listVisitors(visitors)] : []));
}

/** Lists the machines that wait for approval, each with its button. */
export const listVisitors = (visitors) => h("ul", { class: "rows needs-link" }, visitors.map((machine) =>
  h("li", null, h("span", null, shorten(machine.name, 63), " ", h("code", null, machine.address)), button("Approve…", () => approve(machine)))));

const addMachine = (host) => perform(() => ({
  name: "add-machine", values: { host }, title: `Add ${host}`, label: "Add the machine", command: shellCommand("kairos", "deploy", host),
  effect: "Kairos checks the machine first, and changes nothing if a check fails. Then the machine gets the network token, and joins the cluster. This takes a few minutes.",
}));

const approve = ({ name, peer }) => perform(() => ({
  name: "admit", values: { node: peer }, title: `Approve ${shorten(name, 63)}`, label: "Approve the machine", command: shellCommand("kairos", "admit", peer),
  effect: "Anyone with the token can ask to join under any name. Compare the peer ID below with the output of “kairos uuid” on the machine.",
}));

export function openRestart(machine) {
  const target = select(RESTARTS);
  openChoice(machine, `Restart ${machine.label}`, form(h("label", null, "Restart", target), "Continue", () => restart(machine, target.value)));
}

const restart = (machine, target) => performOn(machine, ({ label, peer, alive }) => ({
  name: "restart", values: { node: peer, target }, title: `Restart ${label}`, label: "Restart",
  effect: alive ? RESTART_EFFECTS[target] : "The machine is offline, and Kairos cannot switch it on. It restarts when it returns, unless it has booted in the meantime.",
  command: shellCommand("kairos", "restart", target && `--${target}`, peer),
}));

export function openRole(machine) {
  const role = select(ROLES, machine.role);
  openChoice(machine, `Set the role of ${machine.label}`, form(h("label", null, "Role", role), "Continue", () => performOn(machine, (now) => describeRole(now, role.value))));
}

function describeRole(machine, role) {
  const { label, peer, alive } = machine, isDemoted = isMaster(machine) && ["none", "worker"].includes(role);
  const effect = isDemoted ? "This master is drained, and leaves the control plane. Kairos refuses that if the cluster would stop."
    : role === "none" ? "A master drains the machine first. Pods lose its local volumes. The machine stays in the VPN." : "If the role changes, Kubernetes restarts on the machine.";
  return {
    name: "set-role", values: { node: peer, role }, title: `Set the role of ${label} to “${ROLES[role]}”`, label: "Change the role",
    effect: alive ? effect : `The machine is offline, so nothing changes until it returns. ${effect}`, isDangerous: isDemoted || role === "none",
    command: shellCommand("kairos", "role", "set", peer, role), direct: { send: () => send("PUT", `roles/${peer}`, { role }) },
  };
}

export const openReplace = (machine) => performOn(machine, ({ label, peer, successor }) => ({
  name: "replace-machine", values: { node: peer, successor }, title: `Replace ${label}`, label: "Replace the machine", isDangerous: true,
  command: shellCommand("kairos", "node", "replace", peer, "--with", successor),
  effect: "An online machine has the same name. Do this only if that is the reinstalled or the new machine: it takes over from the offline one.",
  obstacle: !successor && "The plan has changed, so nothing was done. A replacement needs an offline machine, and one online machine with its name.",
}));

export const openRemove = (machine) => performOn(machine, ({ label, peer, alive }) => ({
  name: "remove-machine", values: { node: peer }, title: `Remove ${label}`, label: "Remove the machine", isDangerous: true,
  effect: alive
    ? "A master drains the machine. Then Kubernetes and its data are deleted from the machine. To add it again, run “sudo kairos join” on it."
    : "The machine is offline. If it is only off, switch it on instead. A removal from Kubernetes and the network gives up its local volumes.",
  command: shellCommand("kairos", "node", "remove", peer),
  direct: alive && { note: NO_COPIES, send: () => send("POST", `machines/${peer}/leave`) },
}));

export const openRevoke = (machine) => performOn(machine, ({ label, peer }) => ({
  name: "revoke", values: { node: peer }, title: `Revoke ${label}`, label: "Revoke the machine", isDangerous: true, command: shellCommand("kairos", "revoke", peer),
  effect: "Use this for a lost or stolen machine. The machine is permanently banned from the network. That does not lock out someone who has the operator key.",
  instead: (isSigned) => !isSigned
    && open(`Revoke ${label}`, h("p", null, "To revoke a lost or stolen machine, the network needs an operator key first:"), command("kairos operator create")),
}));
