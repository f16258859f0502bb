// Shows the cluster's backups, takes a new one, and restores one. A plugin provides the route, so it may not exist.
import { perform } from "./actions.js";
import { getOptional, throttle } from "./api.js";
import { $, copyable, h, render, setText } from "./dom.js";
import { bytes, clock, joinNames } from "./format.js";

export const BACKUP_FACT = "Backup";
const INTERVAL = 60_000; // ms between two requests; the agent asks other machines for the list
const SHOWN = 3; // backups that are shown before "Show more"
let backups = [], showsAll = false, lastSummary;

const refresh = throttle(INTERVAL, async () => {
  backups = (await getOptional("backups"))?.backups ?? backups;
  showList();
});

/** Shows the agent's summary of the backups. Fetches the list if it is old, or if the summary has changed. */
export function showBackups({ job_facts, offers }) {
  $("do-backup").hidden = !offers.backup;
  $("do-restore").hidden = !offers.restore;
  const summary = job_facts.find(([label]) => label === BACKUP_FACT)?.[1];
  $("backup-box").hidden = !summary;
  if (!summary) return;
  setText($("backup-summary"), `Latest: ${summary}.`);
  refresh(summary !== lastSummary); // its age changes at most once a minute
  lastSummary = summary;
}

function showList() {
  const shown = showsAll ? backups : backups.slice(0, SHOWN);
  render($("backups"), shown, () => shown.map(({ id, time, size, copies }) => h("li", { "data-id": id },
    h("time", null, clock(time)), h("span", null, copyable(id), ` ${bytes(size)}, on ${joinNames(copies.map((copy) => copy.name)) || "no machine that is online"}`))));
  $("more-backups").hidden = backups.length <= SHOWN;
  setText($("more-backups"), showsAll ? "Show fewer backups" : `Show all ${backups.length} backups`);
}

$("more-backups").addEventListener("click", () => {
  showsAll = !showsAll;
  showList();
});
$("do-restore").addEventListener("click", () => perform(() => ({
  name: "restore", title: "Restore the cluster", label: "Restore the cluster", command: "kairos restore", isDangerous: true,
  effect: "First try to start the master: the cluster then continues, and nothing is lost. A restore can lose recent changes, so do this only if the master is permanently lost. Its volumes then go back to their last backups.",
})));
$("do-backup").addEventListener("click", () => perform(() => ({
  name: "backup", title: "Back up the cluster", label: "Take the backup", command: "kairos backup create", onEnd: () => refresh(true),
  effect: "A master takes an encrypted snapshot of the datastore, while Kubernetes keeps running. Volumes have their own backups.",
})));
