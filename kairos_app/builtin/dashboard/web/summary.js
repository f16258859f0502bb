// Shows the health summary (also in the tab's title and icon), the suggested fixes, and the four layers.
import { $, copyable, render, h, setText } from "./dom.js";
import { formingProgress, isMaster, joinNames, sentence } from "./format.js";

const SIGNS = { well: "✓", forming: "…", wrong: "!", lost: "?" };
const ICONS = {
  well: "<circle cx='8' cy='8' r='7' fill='%23149c6b'/>",
  forming: "<circle cx='8' cy='8' r='5.5' fill='none' stroke='%233f6fe0' stroke-width='3'/>",
  wrong: "<path d='M8 0l8 8-8 8-8-8z' fill='%23d43f24'/>",
  lost: "<circle cx='8' cy='8' r='6' fill='none' stroke='gray' stroke-width='2' stroke-dasharray='3'/>",
};
const LONG = 48; // a headline with more characters gets a smaller font

export function showSummary({ mood, headline, detail }, todo, overview) {
  const machines = [...(overview?.machines.values() ?? [])], network = overview?.facts.network_id ?? "kairos";
  const write = (text) => sentence(text, machines);
  const masters = machines.filter((machine) => isMaster(machine) && machine.alive).map((machine) => machine.label);
  const text = write(headline).replace(/\.$/, ""), title = `${SIGNS[mood]} ${text} · ${network}`;
  document.documentElement.dataset.mood = mood;
  $("headline").classList.toggle("long", text.length > LONG);
  // Keep the browser from wrapping a name at its hyphen.
  render($("verdict"), text, () => text.split(/(\S+-\S+)/).map((part, index) => (index % 2 ? h("span", null, part) : part)));
  setText($("detail"), write(detail || (mood === "well" && masters.length ? `${masters.length > 1 ? "the masters are" : "the master is"} ${joinNames(masters)}` : "")));
  setText($("network"), network === "kairos" ? "" : network);
  render($("todo"), todo, () => todo.map(({ verdict, message, advice, command, also = [] }) => h("li", { "data-tone": verdict },
    message && h("p", null, write(message)),
    (advice || command) && h("p", { class: "remedy" }, write(advice), command && copyable(command)),
    also.length > 0 && h("p", { class: "remedy" }, "Commands in this advice:", ...also.map((each) => copyable(each))))));
  if (document.title === title) return;
  document.title = title;
  $("icon").href = `data:image/svg+xml,<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'>${ICONS[mood]}</svg>`;
}

export function showLayers(overview) {
  const { machines, here, silent, tunnels, tunnels_up, relayed, engines, ready, failed, no_master } = overview.counts;
  const forming = formingProgress(overview), isElected = Boolean(overview.facts.cluster_id);
  const layers = [
    { name: "Machines", done: here, total: machines, note: silent ? `${silent} offline` : "online", tone: silent && "wrong", ...forming },
    { name: "Election", done: Number(isElected), total: Number(isElected || Boolean(forming)), figure: isElected ? "✓" : "…", note: isElected ? "decided" : "waiting" },
    tunnels > 0 && { name: "Tunnels", done: tunnels_up, total: tunnels, figure: forming && String(tunnels_up),
      note: relayed ? `${relayed} relayed` : tunnels_up < tunnels ? "connecting" : "encrypted", tone: relayed && "note" },
    forming ? { name: "Kubernetes", done: 0, total: 1, figure: "–", note: "not started", tone: "plain" }
      : { name: "Kubernetes", done: ready, total: engines, note: failed ? `${failed} failed` : no_master ? "no master" : "ready", tone: silent + failed && "wrong" },
  ].filter(Boolean); // a bridge without root has no tunnels
  render($("layers"), layers, () => layers.map((each) => layer(each.total ? each : { ...each, figure: "–", note: "none", tone: "plain" })));
}

function layer({ name, done, total, figure, note, tone }) {
  return h("li", { "data-tone": tone || (done >= total ? "well" : "forming") },
    h("span", { class: "name" }, name), h("span", { class: "figure" }, figure ?? `${done}/${total}`),
    h("progress", { max: total || 1, value: done, "aria-label": name }), h("span", { class: "note" }, note));
}
