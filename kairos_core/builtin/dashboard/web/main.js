// Stores and renders the agent's overview. The agent evaluates the health (health/summary.py); the dashboard only displays it.
import { openKubeconfig, openMachine } from "./actions.js";
import { follow } from "./api.js";
import { showDetails } from "./details.js";
import { $, clock } from "./dom.js";
import { showLayers, showVerdict } from "./hero.js";
import { openGuest, openPhone } from "./phone.js";
import { refreshRollout } from "./rollout.js";
import { askToken } from "./sheet.js";
import { Sky } from "./sky.js";
import { showMachines } from "./table.js";

let seen = null, seenAt = 0, refusal = null;
const open = (peer) => openMachine(seen, peer);
const sky = new Sky($("sky"), $("sky-says"), open);

/** Applies an event of the stream: the first is the whole overview, and each later one has only the changes. */
function take(changed, isFirst) {
  seenAt = Date.now() / 1000;
  refreshRollout();
  if (!Object.keys(changed).length) return;
  const machines = isFirst ? new Map() : seen.machines, voters = [];
  for (const [peer, machine] of Object.entries(changed.machines ?? {})) {
    if (!isFirst && machine?.has_voted && !machines.get(peer)?.has_voted) voters.push(peer);
    if (machine) machines.set(peer, machine);
    else machines.delete(peer);
  }
  seen = { ...seen, ...changed, machines };
  setLink("live");
  showVerdict(seen.verdict, seen.todo, seen);
  showLayers(seen);
  showDetails(seen, (guest) => openGuest(seen, guest));
  if (changed.machines || changed.counts || changed.facts) {
    sky.show(seen);
    showMachines(seen, open);
  }
  for (const peer of voters) sky.vote(peer);
}

function lose(error) {
  const isLocked = error.status === 401;
  if (isLocked) refusal = error;
  const detail = `${seen ? `the data shown is from ${clock(seenAt)}. This` : "this"} page reconnects automatically`;
  const command = seen?.me.kind === "node" ? "kairos doctor" : "kairos bridge";
  const step = error.status ? { message: error.message } : { advice: "if this continues, run on its machine: ", command };
  setLink(seen ? "stale" : "none", isLocked);
  if (isLocked) showVerdict({ mood: "lost", headline: "this page needs the API token", detail: "Kairos creates a new one at each start" }, [], seen);
  else showVerdict({ mood: "lost", headline: `Kairos ${seen ? `on ${seen.me.name} ` : ""}does not answer`, detail }, [{ verdict: "note", ...step }], seen);
}

function setLink(state, isLocked = false) {
  document.documentElement.dataset.link = state;
  $("do-token").hidden = !isLocked;
  $("do-kubeconfig").disabled = $("do-phone").disabled = state !== "live";
}

$("do-kubeconfig").addEventListener("click", openKubeconfig);
$("do-phone").addEventListener("click", () => openPhone(seen));
$("do-token").addEventListener("click", () => askToken(refusal, () => $("sheet").close()));
follow(take, lose);
