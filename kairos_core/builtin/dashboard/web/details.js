// Shows the lower part of the dashboard: phones and other guests, recent events, and metrics.
import { $, bytes, clock, definitions, fill, h } from "./dom.js";
import { list } from "./words.js";

const EVENTS = 12;

export function showDetails(seen, openGuest) {
  const { guests } = seen, events = seen.history.slice(-EVENTS).reverse(), pairs = facts(seen);
  $("guest-box").hidden = !guests.length;
  fill($("guests"), guests, () => guests.map((guest) => h("li", null,
    h("button", { type: "button", onclick: () => openGuest(guest) }, guest.name, " ", h("code", null, guest.addresses[0]),
      guest.allow && [" may reach ", h("code", null, guest.allow.join(" ") || "nothing")]))));
  fill($("events"), events, () => (events.length ? events.map(event) : [h("li", { class: "none" }, "No events since this agent started.")]));
  fill($("facts"), pairs, () => definitions(pairs));
}

const event = ({ at, verdict, message }) => h("li", { "data-tone": verdict }, h("time", null, clock(at)), message);

function facts({ facts: { guarantee, cluster_id, nat }, figures: { entries, drops, networks }, machines, job_facts }) {
  const versions = new Set([...machines.values()].map((each) => each.version).filter(Boolean));
  const dropped = Object.entries(drops).filter(([, count]) => count).map((pair) => pair.join(" "));
  const vpn = Object.values(networks).find((figures) => "bytes_sent" in figures);
  return [
    ["Cluster", cluster_id ?? "not decided"], ...job_facts, ["Guarantee", guarantee], ["Ledger", `${entries} entries`], ["Version", list([...versions])],
    ["Local VPN", vpn && `${bytes(vpn.bytes_received)} in, ${bytes(vpn.bytes_sent)} out, UDP port ${vpn.port}`],
    ["NAT", nat], ["Dropped", dropped.join(", ") || "nothing"],
  ];
}
