// The actions on machines: add, approve, restart, set role, replace, remove and revoke.
// Commands identify a machine by its peer ID, because its name is untrusted text and may not be unique.
import { perform } from "./actions.js";
import { getOptional, send } from "./api.js";
import { button, close, command, confirm, form, hint, open, select } from "./dialog.js";
import { h } from "./dom.js";
import { isMaster, shellCommand, shorten } from "./format.js";

const ROLES = { auto: "Let the network decide", worker: "Worker", master: "Master", "master/ha": "Additional master", none: "No Kubernetes" };
const RESTARTS = { "": "The Kairos agent", engine: "Kubernetes", reboot: "The whole machine" };
const RESTART_EFFECTS = {
  "": "The Kairos agent restarts. Kubernetes keeps running.",
  engine: "Kubernetes restarts on this machine.",
  reboot: "The machine is drained, and then reboots.",
};
const NO_COPIES = "Its local volumes and the backups that it holds are lost. To list all that goes with it, and to copy the backups first, run “kairos node remove” instead.";
const MAX_PENDING = 10; // pending machines that the dialog lists

export async function openAddMachine() {
  const host = h("input", { required: true, placeholder: "user@192.168.1.20", autocomplete: "off", autocapitalize: "none", spellcheck: "false",
    pattern: "\\s*[\\w\\[][\\w@.:\\/\\[\\]\\-]*\\s*", title: "HOST, USER@HOST or ssh://USER@HOST:PORT" });
  const pending = h("div", { class: "pending" });
  open("Add a machine", h("p", null, "Kairos connects to the machine with SSH, checks it, and installs the agent and Kubernetes."),
    form(h("label", null, "SSH address", host), "Continue", () => addMachine(host.value.trim())),
    hint("SSH must know the host key, and log in with your key. The user must be root, or have sudo without a password."),
    hint("Without SSH: install Kairos on the machine, copy the cluster's configuration file to /etc/kairos/, and run:"), command("sudo kairos install"), pending);
  const visitors = (await getOptional("members"))?.visitors ?? [];
  if (!visitors.length) return;
  pending.append(h("h3", null, "Waiting for approval"), h("ul", { class: "rows" }, visitors.slice(0, MAX_PENDING).map((machine) =>
    h("li", null, h("span", null, shorten(machine.name, 63), " ", h("code", null, machine.address)), button("Approve…", () => approve(machine))))));
}

const addMachine = (host) => perform({
  name: "add-machine", values: { host }, title: `Add ${host}`, label: "Add the machine", command: shellCommand("kairos", "deploy", host),
  effect: "Kairos checks the machine first, and changes nothing if a check fails. Then the machine gets the network token, and joins the cluster. This takes a few minutes.",
});

const approve = ({ name, peer }) => perform({
  name: "admit", values: { node: peer }, title: `Approve ${shorten(name, 63)}`, label: "Approve the machine", command: shellCommand("kairos", "admit", peer),
  effect: "Anyone with the token can ask to join under any name. Compare the peer ID below with the output of “kairos uuid” on the machine.",
});

export function openRestart({ label, peer }) {
  const target = select(RESTARTS);
  open(`Restart ${label}`, form(h("label", null, "Restart", target), "Continue", () => perform({
    name: "restart", values: { node: peer, target: target.value }, title: `Restart ${label}`, effect: RESTART_EFFECTS[target.value], label: "Restart",
    command: shellCommand("kairos", "restart", target.value && `--${target.value}`, peer),
  })));
}

export function openRole(machine) {
  const role = select(ROLES, machine.role);
  open(`Set the role of ${machine.label}`, form(h("label", null, "Role", role), "Continue", () => setRole(machine, role.value)));
}

function setRole(machine, role) {
  const { label, peer } = machine, isDemoted = isMaster(machine) && ["none", "worker"].includes(role);
  const title = `Set the role of ${label} to “${ROLES[role]}”`;
  const effect = isDemoted ? "This master is drained, and leaves the control plane. Kairos refuses that if the cluster would stop."
    : role === "none" ? "A master drains the machine first. Pods lose its local volumes. The machine stays in the VPN." : "If the role changes, Kubernetes restarts on the machine.";
  return perform({
    name: "set-role", values: { node: peer, role }, title, effect, label: "Change the role", isDangerous: isDemoted || role === "none",
    command: shellCommand("kairos", "role", "set", peer, role),
    unsigned: () => confirm(`${title}?`, effect, "Change the role", () => send("PUT", `roles/${peer}`, { role }).then(close)),
  });
}

export const openReplace = ({ label, peer, successor }) => perform({
  name: "replace-machine", values: { node: peer, successor }, title: `Replace ${label}`, label: "Replace the machine", isDangerous: true,
  command: shellCommand("kairos", "node", "replace", peer, "--with", successor),
  effect: "An online machine has the same name. Do this only if that is the reinstalled or the new machine: it takes over from the offline one.",
});

export function openRemove({ label, peer, alive }) {
  const title = `Remove ${label}`, effect = alive
    ? "A master drains the machine. Then Kubernetes and its data are deleted from the machine. To add it again, run “sudo kairos join” on it."
    : "The machine is offline. If it is only off, switch it on instead. A removal from Kubernetes and the network gives up its local volumes.";
  perform({
    name: "remove-machine", values: { node: peer }, title, effect, label: "Remove the machine", isDangerous: true,
    command: shellCommand("kairos", "node", "remove", peer),
    unsigned: alive && (() => confirm(`${title}?`, `${effect} ${NO_COPIES}`, "Remove the machine", () => send("POST", `machines/${peer}/leave`).then(close))),
  });
}

export function openRevoke({ label, peer }) {
  const title = `Revoke ${label}`;
  perform({
    name: "revoke", values: { node: peer }, title, label: "Revoke the machine", isDangerous: true, command: shellCommand("kairos", "revoke", peer),
    effect: "Use this for a lost or stolen machine. The machine is permanently banned from the network. That does not lock out someone who has the operator key.",
    unsigned: () => open(title, h("p", null, "To revoke a lost or stolen machine, the network needs an operator key first:"), command("kairos operator create")),
  });
}
