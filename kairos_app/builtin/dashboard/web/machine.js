// The dialog that shows one machine: its resource usage, details and Kubernetes conditions.
import { button, buttons, open } from "./dialog.js";
import { definitions, h, meter, render } from "./dom.js";
import { bytes, describeState, describePath, duration, joinNames, percent, plural, toneOf } from "./format.js";
import { openLogs } from "./logs.js";
import { showLossOf } from "./losses.js";
import { openRemove, openReplace, openRestart, openRevoke, openRole } from "./machine-actions.js";
import { usageOf } from "./usage.js";

let shown = null; // the open dialog's machine and elements

export const openPeer = () => (shown?.signal.aborted ? undefined : shown?.machine.peer);

export function openMachine(overview, peer) {
  const machine = overview.machines.get(peer), body = h("div", { class: "machine" });
  const action = (label, start, kind) => button(label, () => start(shown.machine), kind);
  const replace = action("Replace…", openReplace, "main");
  const actions = buttons(replace, action("Logs", openLogs), action("Restart…", openRestart), action("Set role…", openRole),
    action("Remove…", openRemove, "danger"), action("Revoke…", openRevoke, "danger"));
  const signal = open(machine.label, body, h("div", { class: "needs-link" }, actions));
  shown = { machine, body, signal, replace, parts: ["p", "div", "dl", "div"].map((tag) => body.appendChild(h(tag))) };
  if (machine.alive && machine.role) showLossOf(machine, body.appendChild(h("div")));
  updateMachine(overview);
}

/** Updates the dialog, if it is open. */
export function updateMachine(overview) {
  if (!openPeer()) return;
  if (!overview.machines.has(openPeer())) return open(shown.machine.label, h("p", { role: "alert" }, "This machine is no longer in the cluster."));
  const machine = shown.machine = overview.machines.get(openPeer());
  const usage = usageOf(machine), [state, resources, details, conditions] = shown.parts, pairs = facts(machine, overview);
  shown.replace.hidden = !machine.successor;
  Object.assign(state, { className: "state" }).dataset.tone = toneOf(machine);
  render(state, [machine.words.state, describeState(machine)], () => [h("b", null, machine.words.state), h("span", null, describeState(machine))]);
  render(resources, usage ?? null, () => [usage?.error ? h("p", { class: "hint" }, `No usage data: ${usage.error}`) : usage && tiles(usage)]);
  render(details, pairs, () => definitions(pairs));
  render(conditions, usage?.conditions ?? [], () => (usage?.conditions?.length ? conditionList(usage.conditions) : []));
}

function tiles({ cpu, memory_used, memory_total, disk_used, disk_total, receive_rate, send_rate, pods, uptime }) {
  const tile = (name, value, ...rest) => h("li", null, h("span", null, name), h("b", null, value ?? "–"), ...rest);
  const format = (value, formatter) => (Number.isFinite(value) ? formatter(value) : null);
  const share = (name, used, total) => (Number.isFinite(used) && total
    ? tile(name, percent(used / total), meter(used / total, name), h("span", null, `${bytes(used)} of ${bytes(total)}`)) : tile(name));
  return h("ul", { class: "tiles", "aria-label": "Resource usage" },
    tile("CPU", format(cpu, percent), format(cpu, (value) => meter(value, "CPU"))), share("Memory", memory_used, memory_total), share("Disk", disk_used, disk_total),
    tile("Traffic", format(receive_rate, (rate) => `${bytes(rate)}/s in`), format(send_rate, (rate) => h("span", null, `${bytes(rate)}/s out`))),
    tile("Pods", format(pods, String)), tile("Uptime", format(uptime, duration)));
}

function facts(machine, { me, machines }) {
  const { words: { role }, address, underlay, tunnel, reach, os, arch, version, peer, details = {} } = machine;
  const names = (peers = []) => joinNames(peers.map((each) => machines.get(each)?.label ?? each));
  const join = (...parts) => parts.filter(Boolean).join(", ");
  return [
    ["Role", role], ["Versions", join(version && `Kairos ${version}`, details.kubernetes && `Kubernetes ${details.kubernetes}`, details.engine)],
    ["System", join(details.os ?? os, details.kernel && `kernel ${details.kernel}`, details.arch ?? arch, details.cpus && plural(details.cpus, "CPU"))],
    ["Address", address], ["Endpoint", underlay],
    ["Path", machine.alive && join(describePath(machine, me), machine.path_reason, tunnel?.mtu && `MTU ${tunnel.mtu}`)],
    ["No tunnel to", names(reach.unreached)], ["Relayed to", names(reach.relayed)], ["Peer ID", peer],
  ];
}

function conditionList(conditions) {
  return [h("h3", null, "Kubernetes conditions"), h("ul", { class: "conditions" }, conditions.map(({ type, status, message }) => {
    const isHealthy = status === (type === "Ready" ? "True" : "False"); // the other conditions name a problem
    return h("li", { "data-tone": isHealthy ? "well" : "wrong" }, `${type}: `, h("b", null, status), !isHealthy && message && ` (${message})`);
  }))];
}
