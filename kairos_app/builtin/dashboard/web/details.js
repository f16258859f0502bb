// Shows the lower part of the dashboard: phones and other guests, recent events, and details.
import { DOWN_FACT } from "./applications.js";
import { BACKUP_FACT } from "./backups.js";
import { $, definitions, h, render } from "./dom.js";
import { bytes, clock, plural } from "./format.js";

const EVENTS = 12;
const SHOWN_ELSEWHERE = [BACKUP_FACT, DOWN_FACT, "Rollout"];

export function showDetails(overview, openGuest) {
  const { guests } = overview, events = overview.history.slice(-EVENTS).reverse(), pairs = facts(overview);
  $("guest-box").hidden = !guests.length;
  render($("guests"), guests, () => guests.map((guest) => h("li", null,
    h("button", { type: "button", onclick: () => openGuest(guest) }, guest.name, " ", h("code", null, guest.addresses[0]),
      guest.allow && [" may reach ", h("code", null, guest.allow.join(" ") || "nothing")]))));
  render($("events"), events, () => (events.length ? events.map(event) : [h("li", { class: "none" }, "No events since this agent started.")]));
  render($("facts"), pairs, () => definitions(pairs));
}

const event = ({ at, verdict, message }) => h("li", { "data-tone": verdict }, h("time", null, clock(at)), message);

function facts({ facts: { guarantee, cluster_id, nat }, figures: { entries, drops, networks }, job_facts }) {
  const dropped = Object.values(drops).reduce((sum, count) => sum + count, 0);
  const vpn = Object.values(networks).find((figures) => "bytes_sent" in figures);
  return [
    ["Cluster", cluster_id ?? "not decided"], ...job_facts.filter(([label]) => !SHOWN_ELSEWHERE.includes(label)),
    ["Guarantee", cluster_id && guarantee], ["Ledger", `${entries} entries`],
    ["Local VPN", vpn && `${bytes(vpn.bytes_received)} in, ${bytes(vpn.bytes_sent)} out, UDP port ${vpn.port}`],
    ["NAT", nat], ["Dropped", dropped && `${plural(dropped, "message")}; for the reasons, run “kairos status --verbose”`],
  ];
}
