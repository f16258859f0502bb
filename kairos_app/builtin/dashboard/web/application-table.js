// Shows the table of applications, broken ones first. `kairos open` prints the same columns.
import { advice } from "./advice.js";
import { hasToken, send } from "./api.js";
import { command, hint, open } from "./dialog.js";
import { $, h, render, setText, unbroken } from "./dom.js";
import { duration, joinNames, sentence, shellCommand, shorten } from "./format.js";

const ROWS = 10, MORE_ROWS = 100; // applications that are shown at first, and that each "Show more" adds
const IMAGES = 3; // images in one cell
const SEARCHABLE = 10; // applications above which there is a search box
const LINK = /^https?:\/\/[a-z\d][a-z\d.-]*$/; // another machine reports it, so validate it before it is a link
const TONES = new Map([["down", "wrong"], ["ignored", "note"], ["degraded", "note"], ["starting", "forming"], ["unknown", "plain"], ["stopped", "plain"], ["ready", "well"]]);
const ORDER = [...TONES.keys()];
const COLUMNS = [...$("app-table").tHead.rows[0].cells].map((cell) => cell.className);
let limit = ROWS, redraw = () => {};

/** `volumes` maps each claim to its volume. It is null while that is not known. */
export function showApplicationTable(applications, volumes, overview) {
  redraw = () => showApplicationTable(applications, volumes, overview);
  const words = $("find-app").value.toLowerCase().split(/\s+/).filter(Boolean);
  const found = applications.filter((each) => matches(each, words))
    .sort((a, b) => ORDER.indexOf(a.state) - ORDER.indexOf(b.state) || a.host.localeCompare(b.host));
  const shown = found.slice(0, limit);
  $("apps").hidden = !applications.length;
  $("find-app-box").hidden = applications.length <= SEARCHABLE && !words.length;
  $("more-apps").hidden = shown.length === found.length;
  setText($("more-apps"), `Show ${Math.min(found.length - shown.length, MORE_ROWS)} more applications`);
  showCounts(found);
  showHttps(applications.find(lacksAuthority));
  placeRows(shown, (row, application) => renderRow(row, application, volumes, overview));
}

function matches({ host, state, reason, namespace, nodes, images }, words) {
  const text = [host, state, reason, namespace, nodes, images].join(" ").toLowerCase();
  return words.every((word) => text.includes(word));
}

function showCounts(applications) {
  const counts = ORDER.map((state) => [state, applications.filter((each) => each.state === state).length]).filter(([, count]) => count);
  render($("app-counts"), counts, () => (counts.length
    ? counts.map(([state, count]) => h("li", { "data-tone": TONES.get(state) }, `${count} ${state}`))
    : [h("li", { "data-tone": "plain" }, "none matches")]));
}

/** Returns true if an application's problem with HTTPS is that of the whole cluster. */
const lacksAuthority = ({ https_code }) => https_code === "https-unavailable";

function showHttps(application) {
  const { https_problem, https_remedy } = application ?? {};
  $("app-https").hidden = !application;
  render($("app-https"), [https_problem, https_remedy], () => (application ? [sentence(https_problem), " ", remedyOf(https_remedy)] : []));
}

/** Puts the rows in order. They are kept, so that an update ends neither a selection nor the keyboard focus. */
function placeRows(applications, update) {
  const body = $("app-rows"), old = new Map([...body.children].map((row) => [row.dataset.key, row]));
  applications.forEach((application, index) => {
    const key = [application.host, application.kind, application.namespace, application.name].join(" ");
    const row = old.get(key)
      ?? h("tr", { "data-key": key }, COLUMNS.map((name, column) => h(column ? "td" : "th", { class: name, scope: !column && "row" })));
    old.delete(key);
    update(row, application);
    if (body.children[index] !== row) body.insertBefore(row, body.children[index] ?? null);
  });
  while (body.children.length > applications.length) body.lastElementChild.remove();
}

function renderRow(row, application, volumes, overview) {
  const { host, url, state, reason, remedy, https_problem, https_remedy, nodes, images, claims } = application;
  const [nameCell, stateCell, nodeCell, imageCell, backupCell] = row.cells;
  const fix = state === "starting" ? "" : remedy, backup = describeBackups(claims, volumes), way = wayOf(overview);
  const https = lacksAuthority(application) ? [] : [https_problem, https_remedy];
  row.dataset.tone = TONES.get(state);
  render(nameCell, [url, way], () => [LINK.test(url) ? link(host, url, way) : shorten(host, 120)]);
  render(stateCell, [state, reason, fix, https], () => [
    h("b", null, state), reason && h("span", { class: "reason" }, reason), fix && remedyOf(fix),
    https[0] && h("span", null, https[0]), https[1] && remedyOf(https[1]),
  ]);
  render(nodeCell, nodes, () => unbroken(joinNames(nodes) || "–"));
  render(imageCell, images, () => (images.length ? [...images.slice(0, IMAGES).map(image), images.length > IMAGES && `and ${images.length - IMAGES} more`] : ["–"]));
  setText(backupCell, backup);
  backupCell.classList.toggle("never", backup === "never");
  for (const cell of [nodeCell, imageCell, backupCell]) cell.classList.toggle("empty", cell.textContent === "–");
}

/** Shows a remedy. An application's report does not list its commands, which are in backticks or end the text. */
const remedyOf = (text) => h("span", { class: "advice" }, advice(text, text.match(/(?<=^|: |`|&& )(?:kairos|kubectl) (?:(?! &&)[^`])+/g) ?? []));

const image = (name) => h("code", { title: name }, shorten(name.replace(/(@sha256:\w{12})\w+/, "$1"), 100));

/** Returns the age of the backups of the claim that has waited longest. A claim that is excluded does not count. */
function describeBackups(claims, volumes) {
  if (!claims.length) return "–";
  if (!volumes) return "unknown";
  const wanted = claims.map((claim) => volumes.get(claim)).filter((volume) => volume?.mode !== "no");
  const times = wanted.map((volume) => Number(volume?.report?.time) || 0);
  if (!times.length) return "excluded";
  const oldest = Math.min(...times), age = Date.now() / 1000 - oldest;
  // A volume that was moved or restored has a backup, but its new node reports only those that it has taken.
  const hasBackup = (volume, index) => times[index] || String(volume?.restore).split(" ")[1] === "done";
  if (!oldest) return wanted.every(hasBackup) ? "unknown" : "never";
  return age < 120 ? "just now" : `${duration(age)} ago`;
}

/** Says how this computer reaches an application: a bridge may have the VPN, and an agent's dashboard cannot help. */
function wayOf({ me, counts }) {
  if (me.kind === "node") return "agent";
  return counts.tunnels ? "vpn" : "proxy";
}

function link(host, url, way) {
  if (!host.endsWith(".kairos")) return plainLink(url); // the user's own DNS resolves it
  const follow = (event) => {
    if (event.button > 1 || way === "agent" || (way === "vpn" && !hasToken())) return;
    event.preventDefault();
    openApplication(host, url);
  };
  return h("a", { href: url, target: "_blank", rel: "noreferrer", onclick: follow, onauxclick: follow }, url);
}

/** Asks the bridge for a link that works here. Browsers allow a new tab only during the click, so that comes first. */
async function openApplication(host, url) {
  const tab = hasToken() ? window.open("", "_blank") : null;
  if (tab) tab.opener = null; // the application must not reach this page
  try {
    const answer = await send("POST", `apps/${encodeURIComponent(host)}/link`);
    if (!/^https?:\/\//.test(answer.url)) throw new Error("the bridge has sent no link");
    if (tab) tab.location.replace(answer.url);
    else open(`Open ${host}`, h("p", null, plainLink(answer.url)));
  } catch (error) {
    tab?.close();
    const needsSignIn = error.status === 401 || error.code === "sign_in";
    open(`Open ${host}`,
      h("p", { role: "alert" }, needsSignIn ? "To open it from this page, sign in:" : sentence(error.message)), needsSignIn && command("kairos dashboard"),
      hint("This command opens it too:"), command(shellCommand("kairos", "open", host)),
      hint("With the VPN, use its name: ", plainLink(url)));
  }
}

const plainLink = (url) => h("a", { href: url, target: "_blank", rel: "noreferrer" }, url);

$("find-app").addEventListener("input", () => redraw());
$("more-apps").addEventListener("click", () => {
  const first = limit;
  limit += MORE_ROWS;
  redraw();
  $("app-rows").children[first].querySelector("a")?.focus();
});
