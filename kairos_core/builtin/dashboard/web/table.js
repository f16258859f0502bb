// Shows the table of machines, unhealthy ones first. A row is rebuilt only when it changes.
import { $, copyable, fill, h, say } from "./dom.js";
import { byName, doing, isMaster, shorten, toneOf, wayOf } from "./words.js";

const ROWS = 20; // machines that are shown before "Show more"
const SEARCHABLE = 10; // machines above which there is a search box
const ORDER = { wrong: 0, note: 1, forming: 2, well: 3, plain: 3 };
let isWhole = false, redraw = () => {};

export function showMachines(seen, open) {
  redraw = () => showMachines(seen, open);
  const words = $("find").value.toLowerCase().split(/\s+/).filter(Boolean);
  const found = [...seen.machines.values()].filter((machine) => matches(machine, words))
    .sort((a, b) => ORDER[toneOf(a)] - ORDER[toneOf(b)] || isMaster(b) - isMaster(a) || byName(a, b));
  const shown = isWhole ? found : found.slice(0, ROWS);
  $("find-box").hidden = seen.machines.size <= SEARCHABLE && !words.length;
  $("more").hidden = shown.length === found.length;
  $("table").hidden = !shown.length;
  $("no-rows").hidden = shown.length > 0;
  say($("more"), `Show ${found.length - shown.length} more`);
  say($("machines"), words.length ? `${found.length} of ${seen.machines.size} machines` : "Machines");
  place(shown, (machine) => cells(machine, seen.me, open));
}

function matches({ label, role, address, state, message, peer }, words) {
  const text = [label, role, address, state, message, peer.slice(-8)].join(" ").toLowerCase();
  return words.every((word) => text.includes(word));
}

/** Puts the rows in order. The keyboard's focus stays with its machine. */
function place(machines, build) {
  const body = $("rows"), old = new Map([...body.children].map((row) => [row.dataset.peer, row]));
  const focused = document.activeElement?.closest("#rows tr");
  machines.forEach((machine, index) => {
    const row = old.get(machine.peer) ?? h("tr", { "data-peer": machine.peer });
    old.delete(machine.peer);
    fill(row, machine, () => build(machine));
    row.dataset.tone = toneOf(machine);
    if (body.children[index] !== row) body.insertBefore(row, body.children[index] ?? null);
  });
  for (const row of old.values()) row.remove();
  if (focused && !focused.contains(document.activeElement)) focused.querySelector("button").focus({ preventScroll: true });
}

function cells(machine, me, open) {
  const { peer, label, role, state, address, tunnel } = machine;
  return [
    h("th", { scope: "row" }, h("button", { type: "button", class: "link", onclick: () => open(peer) }, shorten(label, 63)), role && h("span", { class: "role" }, role)),
    h("td", { class: "state" }, h("b", null, state), h("span", null, doing(machine))),
    // The address is self-reported, so validate it before it can be copied.
    h("td", { class: "address" }, /^[\da-f.:]+$/.test(address ?? "") ? copyable(address) : "–"),
    h("td", { class: tunnel?.relay ? "relayed" : "way" }, wayOf(machine, me)),
  ];
}

$("find").addEventListener("input", () => redraw());
$("more").addEventListener("click", () => {
  isWhole = true;
  redraw();
  $("rows").children[ROWS].querySelector("button").focus();
});
document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.closest("input, dialog") || $("find-box").hidden) return;
  event.preventDefault();
  $("find").focus();
});
