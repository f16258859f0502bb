// Fetches the applications, volumes and pushed images. Plugins provide these routes of the API, so they may not exist.
import { getOptional, throttle } from "./api.js";
import { showApplicationTable } from "./application-table.js";
import { $, h, showList } from "./dom.js";
import { bytes, joinNames, shorten } from "./format.js";

export const DOWN_FACT = "Down";
const INTERVAL = 15_000; // ms between two requests; the agent asks a master
const SHORT_INTERVAL = 5000; // the same for up to FEW applications, whose list is small
const FEW = 200;
let overview = null, onFetched = () => {}, applications = [], volumes = null, imageCount = 0;

const refreshFew = throttle(SHORT_INTERVAL, fetchApplications), refreshMany = throttle(INTERVAL, fetchApplications);
const refreshVolumes = throttle(INTERVAL, fetchVolumes), refreshImages = throttle(INTERVAL, fetchImages);

/** Names the applications that are down. The table may know of an outage before the status does. */
export const namesOfDown = ({ job_facts }) => job_facts.find(([label]) => label === DOWN_FACT)?.[1]
  ?? joinNames(applications.filter(({ state }) => state === "down").map(({ host }) => shorten(host, 120)));

/** Fetches the lists if they are old, and then calls `changed`. */
export function showApplications(current, changed) {
  [overview, onFetched] = [current, changed];
  (applications.length > FEW ? refreshMany : refreshFew)();
  refreshVolumes();
  refreshImages();
}

async function fetchApplications() {
  const answer = await getOptional("apps?details=1");
  if (answer === undefined) applications = applications.map((each) => ({ ...each, state: "unknown", reason: "the request for its state has failed", remedy: "" }));
  else applications = answer ?? [];
  showApplicationTable(applications, volumes, overview);
  onFetched();
}

async function fetchVolumes() {
  const answer = await getOptional("volumes?cached=1");
  if (answer === undefined) return;
  volumes = answer && new Map(answer.volumes.map((each) => [each.claim, each]));
  showList($("volumes"), answer?.volumes ?? [], volume, "none");
  showApplicationTable(applications, volumes, overview);
  showStorage();
}

async function fetchImages() {
  const answer = await getOptional("images");
  if (answer === undefined) return;
  const current = (answer ?? []).filter(({ state }) => state === "current");
  imageCount = current.length;
  showList($("images"), current, image, "none pushed");
  showStorage();
}

function showStorage() {
  $("storage-box").hidden = !volumes?.size && !imageCount;
}

const note = (text) => h("span", { class: "none" }, shorten(text, 200));

function volume({ claim, node, mode, problem, progress, is_stranded }) {
  const state = progress || (is_stranded && "stranded") || (mode === "no" && "excluded from backups") || problem?.reason;
  return [h("code", null, shorten(claim, 80)), " ", note([node && `on ${node}`, state].filter(Boolean).join("; "))];
}

function image({ name, size, holders }) {
  return [h("code", null, shorten(name, 80)), " ", note(`${bytes(size)}, on ${joinNames(holders) || "no machine that is online"}`)];
}
