// Shows the health summary (also in the tab's title and icon), the suggested fixes, and the four layers.
import { advice } from "./advice.js";
import { namesOfDown } from "./applications.js";
import { $, copyable, h, keepFocus, render, setText, unbroken } from "./dom.js";
import { formingProgress, isMaster, joinNames, sentence } from "./format.js";
import { listVisitors } from "./machine-actions.js";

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
  const text = write(headline).replace(/\.$/, ""), visitors = overview?.visitors;
  // The summary is about the machines, but a glance at the tab must not suggest that all is well.
  const down = mood !== "lost" && namesOfDown(overview), isOnlyProblem = down && mood !== "wrong";
  const sign = down ? "wrong" : mood, title = `${SIGNS[sign]} ${isOnlyProblem ? `Down: ${down}` : text} · ${network}`;
  $("down").hidden = !down;
  if (down) setText($("down-link"), `Down: ${down}`);
  document.documentElement.dataset.mood = mood;
  $("headline").classList.toggle("long", text.length > LONG);
  render($("verdict"), text, () => unbroken(text));
  setText($("detail"), write(detail || (mood === "well" && masters.length ? `${masters.length > 1 ? "the masters are" : "the master is"} ${joinNames(masters)}` : "")));
  setText($("network"), network === "kairos" ? "" : network);
  keepFocus(() => render($("todo"), [todo, visitors], () => todo.map((each) => step(each, write, visitors))));
  if (document.title === title) return;
  document.title = title;
  $("icon").href = `data:image/svg+xml,<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'>${ICONS[sign]}</svg>`;
}

function step({ verdict, message, advice: remedy, command, also = [], lists_visitors }, write, visitors) {
  const startsWithCommand = also.some((each) => remedy.startsWith(each));
  return h("li", { "data-tone": verdict }, message && h("p", null, advice(write(message))),
    (remedy || command) && h("p", { class: "remedy" }, advice(startsWithCommand ? remedy : write(remedy), also), command && copyable(command)),
    lists_visitors && listVisitors(visitors));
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
