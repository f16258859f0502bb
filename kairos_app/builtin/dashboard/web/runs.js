// Shows each action from its start until the user dismisses its result. The bridge knows the results. The tab keeps a
// copy of the list, so that it still names an action of a bridge that has ended.
import { getOptional, send, stream, throttle } from "./api.js";
import { hasContact, setSignedIn } from "./connection.js";
import { button, buttons, close, open } from "./dialog.js";
import { $, h, keepFocus, render } from "./dom.js";
import { sentence } from "./format.js";
import { overview } from "./latest.js";
import { Output } from "./output.js";

const INTERVAL = 1000; // ms between two requests
const STATES = {
  running: { tone: "forming", word: "running", text: "Running…" },
  waiting: { tone: "note", word: "waiting", text: "Waiting." },
  finished: { tone: "well", word: "finished", text: "Finished." },
  failed: { tone: "wrong", word: "did not finish", text: "Did not finish. The last lines give the reason." },
  outdated: { tone: "note", word: "not started", text: "The plan has changed, so nothing was done." },
  unknown: { tone: "note", word: "result unknown", text: "The result is unknown, because contact was lost. Check the cluster before you repeat this." },
  requested: { tone: "plain", word: "requested", text: "Requested. This page cannot follow it." },
};
const runs = new Map(JSON.parse(sessionStorage.getItem("runs") ?? "[]").map((run) => [run.id, run]));
const starting = new Set(), dismissed = new Set(); // IDs about which the bridge's list may be behind
const onEnd = new Map(); // by ID
let showInDialog = () => {};

const isOpen = ({ state }) => state === "running" || state === "waiting";

function describe(run) {
  const state = isOpen(run) && !hasContact() ? "unknown" : run.state;
  return { ...STATES[state], detail: state === "waiting" ? sentence(run.message, [...overview.machines.values()]) : "" };
}

/** Records what the bridge says about a run. A late answer does not replace a result. */
function update(change) {
  const old = runs.get(change.id), run = { ...old, ...change };
  if (dismissed.has(run.id) || (old && !isOpen(old) && old.state !== "unknown")) return;
  runs.set(run.id, run);
  if (!isOpen(run)) onEnd.get(run.id)?.(run.state);
  showRuns();
}

export const refreshRuns = throttle(INTERVAL, async () => {
  const expected = [...runs.values()].filter((run) => isOpen(run) && !starting.has(run.id));
  const answer = await getOptional("runs");
  if (!answer) return;
  setSignedIn(answer.is_signed_in);
  for (const { id } of expected) if (!answer.runs.some((run) => run.id === id)) update({ id, state: "unknown" });
  answer.runs.forEach(update);
});

export function showRuns() {
  const all = [...runs.values()], shown = all.toReversed().map((run) => ({ run, ...describe(run) }));
  sessionStorage.setItem("runs", JSON.stringify(all));
  keepFocus(() => render($("notice"), shown, () => shown.map(({ run, tone, word, detail }) => h("p", { "data-tone": tone },
    h("b", null, `${run.title}: ${word}`), detail && h("span", null, detail),
    !run.isDirect && button("Show the output", () => openRun(run.id)),
    (run.state !== "running" || !hasContact()) && button("Dismiss", () => dismiss(run.id), "quiet")))));
  showInDialog();
}

function dismiss(id) {
  dismissed.add(id);
  if (!runs.get(id).isDirect) send("DELETE", `runs/${id}`).catch(() => {}); // a bridge that has ended has forgotten it
  runs.delete(id);
  showRuns();
}

/** Lists a new run while `request` starts it. Without an answer, it may have started or not. Rejects if it is refused. */
async function begin(details, request) {
  const id = crypto.getRandomValues(new Uint32Array(2)).join("-");
  starting.add(id);
  update({ id, state: "running", ...details });
  try {
    await request(id);
  } catch (error) {
    if (!error.status) {
      update({ id, state: "unknown" });
      return id;
    }
    runs.delete(id);
    showRuns();
    throw error;
  } finally {
    starting.delete(id);
  }
  return id;
}

/** Starts an action on the bridge. Resolves to its last state, and to whether its dialog is still open then. */
export async function startRun({ name, values, title }, plan) {
  const id = await begin({ title }, async (id) => {
    const connection = new AbortController();
    await stream(`actions/${name}`, connection.signal, { arguments: values, plan, id, title }).next();
    connection.abort(); // the run continues
  });
  const signal = openRun(id), run = runs.get(id);
  const state = isOpen(run) ? await new Promise((resolve) => onEnd.set(id, resolve)) : run.state;
  onEnd.delete(id);
  const isWatched = !signal.aborted;
  if (state === "outdated" && isWatched) dismiss(id); // the new plan replaces the dialog
  return { state, isWatched };
}

/** Sends an action as one request of the API. No command follows it, so it never counts as finished. */
export async function sendDirectly({ title, direct }) {
  const id = await begin({ title, isDirect: true }, async (id) => {
    await direct.send();
    update({ id, state: "requested" });
  });
  close();
  return { state: runs.get(id).state };
}

function openRun(id) {
  const output = new Output("Output");
  const leave = button("", () => {
    if (!isOpen(runs.get(id))) dismiss(id);
    close();
  });
  const signal = open(runs.get(id).title, output.elements, buttons(leave));
  showInDialog = () => {
    if (!runs.has(id)) return;
    const { tone, text, detail } = describe(runs.get(id));
    output.setStatus(tone, `${text} ${detail}`.trim());
    leave.textContent = isOpen(runs.get(id)) ? "Continue in the background" : "Done";
  };
  showInDialog();
  followOutput(id, output, signal);
  return signal;
}

/** Shows a run's output until it ends. Connects again after a network error, but not if the bridge lacks the run. */
async function followOutput(id, output, signal) {
  while (!signal.aborted) {
    try {
      return await output.follow(stream(`runs/${id}`, signal), ({ state, message }) => update({ id, state, message }));
    } catch (error) {
      if (error.status) return;
    }
    await new Promise((resolve) => setTimeout(resolve, INTERVAL));
  }
}
