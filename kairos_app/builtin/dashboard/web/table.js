// Shows the table of machines, unhealthy ones first. A cell is rebuilt only when its data changes.
import { $, copyable, h, keepFocus, render, setText } from "./dom.js";
import { byName, bytes, describeState, describePath, isMaster, percent, shorten, toneOf } from "./format.js";
import { usageOf } from "./usage.js";

const ROWS = 20; // machines that are shown before "Show more"
const SEARCHABLE = 10; // machines above which there is a search box
const ORDER = { wrong: 0, note: 1, forming: 2, well: 3, plain: 3 };
const COLUMNS = [...$("table").tHead.rows[0].cells].map((cell) => cell.className);
let showsAll = false, redraw = () => {};

export function showMachines(overview, open) {
  redraw = () => showMachines(overview, open);
  const words = $("find").value.toLowerCase().split(/\s+/).filter(Boolean);
  const found = [...overview.machines.values()].filter((machine) => matches(machine, words))
    .sort((a, b) => ORDER[toneOf(a)] - ORDER[toneOf(b)] || isMaster(b) - isMaster(a) || byName(a, b));
  const shown = showsAll ? found : found.slice(0, ROWS);
  $("find-box").hidden = overview.machines.size <= SEARCHABLE && !words.length;
  $("more").hidden = shown.length === found.length;
  $("table").hidden = !shown.length;
  $("no-rows").hidden = shown.length > 0;
  setText($("more"), `Show ${found.length - shown.length} more`);
  setText($("machines"), words.length ? `${found.length} of ${overview.machines.size} machines` : "Machines");
  placeRows(shown, (row, machine) => renderRow(row, machine, overview.me, open));
}

/** Returns the peer IDs of the rows, those nearest to the middle of the window first. */
export function nearestPeers(count) {
  const rows = [...$("rows").children].map((row) => [Math.abs(row.getBoundingClientRect().top - innerHeight / 2), row.dataset.peer]);
  return rows.sort(([a], [b]) => a - b).slice(0, count).map(([, peer]) => peer);
}

function matches({ label, address, peer, version, details, words: { role, state, message } }, words) {
  const text = [label, role, address, state, message, peer.slice(-8), version, details?.kubernetes, details?.os].join(" ").toLowerCase();
  return words.every((word) => text.includes(word));
}

/** Puts the rows in order. The keyboard focus stays with its machine. */
function placeRows(machines, update) {
  const body = $("rows"), old = new Map([...body.children].map((row) => [row.dataset.peer, row]));
  const focused = document.activeElement?.closest("#rows tr");
  machines.forEach((machine, index) => {
    const row = old.get(machine.peer)
      ?? h("tr", { "data-peer": machine.peer }, COLUMNS.map((name, column) => h(column ? "td" : "th", { class: name, scope: !column && "row" })));
    old.delete(machine.peer);
    update(row, machine);
    if (body.children[index] !== row) body.insertBefore(row, body.children[index] ?? null);
  });
  keepFocus(() => old.forEach((row) => row.remove()));
  if (focused?.isConnected && !focused.contains(document.activeElement)) focused.querySelector("button").focus({ preventScroll: true });
}

function renderRow(row, machine, me, open) {
  const { peer, label, address, tunnel, version, details, words: { role, state } } = machine, usage = usageOf(machine) ?? {};
  const [nameCell, stateCell, addressCell, ...textCells] = row.cells, message = state === "ready" ? "" : describeState(machine);
  const format = (value, formatter) => (Number.isFinite(value) ? formatter(value) : "–");
  row.dataset.tone = toneOf(machine);
  render(nameCell, [label, role], () => [h("button", { type: "button", class: "link", onclick: () => open(peer) }, shorten(label, 63)), role && h("span", { class: "role" }, role)]);
  render(stateCell, [state, message], () => [h("b", null, state), message && h("span", null, message)]);
  // The address is self-reported, so validate it before it can be copied.
  render(addressCell, address, () => [/^[\da-f.:]+$/.test(address ?? "") ? copyable(address) : "–"]);
  [
    shorten(version || "–", 20), shorten(details?.kubernetes || "–", 20), format(usage.cpu, percent),
    format((usage.memory_used ?? NaN) / usage.memory_total, percent), format((usage.receive_rate ?? NaN) + usage.send_rate, (rate) => `${bytes(rate)}/s`),
    shorten(describePath(machine, me), 28),
  ].forEach((text, index) => setText(textCells[index], text));
  row.lastElementChild.classList.toggle("relayed", Boolean(tunnel ? tunnel.relay : machine.relayed_by));
}

$("find").addEventListener("input", () => redraw());
$("more").addEventListener("click", () => {
  showsAll = true;
  redraw();
  $("rows").children[ROWS].querySelector("button").focus();
});
document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.closest("input, dialog") || $("find-box").hidden) return;
  event.preventDefault();
  $("find").focus();
});
