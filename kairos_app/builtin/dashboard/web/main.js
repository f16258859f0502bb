// Stores and renders the agent's overview. The agent evaluates the health (health/summary.py); the dashboard only displays it.
import { showActivities } from "./activities.js";
import { follow, throttle } from "./api.js";
import { showApplications } from "./applications.js";
import { showBackups } from "./backups.js";
import { SIGN_IN, hasContact, lastUpdate, setLink } from "./connection.js";
import { showDetails } from "./details.js";
import { Diagram } from "./diagram.js";
import { askToken, close } from "./dialog.js";
import { $ } from "./dom.js";
import { openKubeconfig } from "./kubeconfig.js";
import { overview, setOverview } from "./latest.js";
import { showLosses } from "./losses.js";
import { openAddMachine, showPending } from "./machine-actions.js";
import { openMachine, openPeer, updateMachine } from "./machine.js";
import { showNetwork } from "./network.js";
import { openGuest, openPhone } from "./phone.js";
import { openUpgrade, showRollout } from "./rollout.js";
import { refreshRuns, showRuns } from "./runs.js";
import { showLayers, showSummary } from "./summary.js";
import { nearestPeers, showMachines } from "./table.js";
import { fetchUsage } from "./usage.js";

const USAGE_INTERVAL = 5000; // ms between two requests
const USAGE_ROWS = 24; // about as many rows as a window shows
let tokenError = null;
const diagram = new Diagram($("diagram"), $("diagram-caption"), selectMachine);

const refreshUsage = throttle(USAGE_INTERVAL, async () => {
  await fetchUsage([openPeer(), ...nearestPeers(USAGE_ROWS)].map((peer) => overview.machines.get(peer)));
  showMachines(overview, selectMachine);
  updateMachine(overview);
});

function selectMachine(peer) {
  openMachine(overview, peer);
  refreshUsage(true);
}

/** Handles an event of the stream. One arrives at least every 3 s, so the events also schedule the other requests. */
function onEvent(changed, isFirst) {
  if (Object.keys(changed).length) applyChanges(changed, isFirst);
  setLink("live");
  $("do-token").hidden = true;
  showRuns();
  refreshRuns(isFirst);
  showRollout(overview);
  refreshUsage();
  showApplications(overview, () => hasContact() && showSummary(overview.verdict, overview.todo, overview));
  showLosses(overview);
  showBackups(overview);
  showNetwork(overview);
}

/** The first event has the whole overview, and each later event has only the changes. */
function applyChanges(changed, isFirst) {
  const machines = isFirst ? new Map() : overview.machines, voters = [];
  for (const [peer, machine] of Object.entries(changed.machines ?? {})) {
    if (!isFirst && machine?.has_voted && !machines.get(peer)?.has_voted) voters.push(peer);
    if (machine) machines.set(peer, machine);
    else machines.delete(peer);
  }
  setOverview({ ...overview, ...changed, machines });
  showSummary(overview.verdict, overview.todo, overview);
  showLayers(overview);
  showActivities(overview);
  showPending(overview);
  showDetails(overview, openGuest);
  if (changed.machines || changed.counts || changed.facts) {
    diagram.show(overview);
    showMachines(overview, selectMachine);
    updateMachine(overview);
  }
  for (const peer of voters) diagram.vote(peer);
}

function onError(error) {
  const isLocked = error.status === 401;
  if (isLocked) tokenError = error;
  // A bridge that starts again may have another port, and has forgotten the sign-in.
  const isAgent = overview?.me.kind === "node";
  const detail = [overview && `the data shown is from ${lastUpdate()}`, isAgent && "this page reconnects automatically"].filter(Boolean).join("; ");
  const fix = isAgent ? { advice: "if this continues, run on its machine: ", command: "kairos doctor" } : { advice: "to open the dashboard again, run: ", command: SIGN_IN };
  const step = error.status ? { message: error.message } : fix;
  setLink(overview ? "stale" : "none");
  $("do-token").hidden = !isLocked;
  showRuns();
  if (isLocked) showSummary({ mood: "lost", headline: "this page needs the API token", detail: "Kairos creates a new one at each start" }, [], overview);
  else showSummary({ mood: "lost", headline: `Kairos ${overview ? `on ${overview.me.name} ` : ""}does not answer`, detail }, [{ verdict: "note", ...step }], overview);
}

$("do-kubeconfig").addEventListener("click", openKubeconfig);
$("do-phone").addEventListener("click", openPhone);
$("do-machine").addEventListener("click", openAddMachine);
$("do-upgrade").addEventListener("click", () => openUpgrade(overview));
$("do-token").addEventListener("click", () => askToken(tokenError, close));
follow(onEvent, onError);
