// Shows the subnet routes, exit nodes and DNS names. Plugins provide these routes of the API, so they may not exist.
import { getOptional, throttle } from "./api.js";
import { $, h, render } from "./dom.js";
import { joinNames, shorten } from "./format.js";

const INTERVAL = 10_000; // ms between two requests
const SHOWN = 5; // items of a list that are shown before "Show all"
const MAX_ITEMS = 500;
let overview = null;

const refresh = throttle(INTERVAL, async () => {
  const [routers, names] = await Promise.all([getOptional("routes"), getOptional("names")]);
  if (routers === undefined || names === undefined) return;
  const label = ({ peer }) => shorten(overview.machines.get(peer)?.label ?? peer, 63);
  $("network-box").hidden = !routers && !names;
  showList($("routes"), routers?.flatMap((router) => router.routes.map((route) => [route, `via ${label(router)}`])), "none advertised");
  showList($("exit-nodes"), routers?.filter((router) => router.is_exit_node).map((router) => [label(router)]), "none");
  // The names of machines are in the table, so other names come first.
  const sorted = names?.toSorted((a, b) => (a.kind === "machine") - (b.kind === "machine"));
  showList($("names"), sorted?.map(({ name, answers }) => [shorten(name, 80), joinNames(answers)]), "none; p2p.dns turns them on");
});

export function showNetwork(latest) {
  overview = latest;
  refresh();
}

function showList(element, items = [], emptyText) {
  const list = (part) => h("ul", null, part.map(([name, note]) => h("li", null, h("code", null, name), " ", h("span", { class: "none" }, note))));
  const rest = items.slice(SHOWN, MAX_ITEMS);
  render(element, items, () => (items.length
    ? [list(items.slice(0, SHOWN)), rest.length > 0 && h("details", null, h("summary", null, `${rest.length} more`), list(rest))]
    : [h("span", { class: "none" }, emptyText)]));
}
