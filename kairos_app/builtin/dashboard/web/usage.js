// Fetches the machines' resource usage. Each request reaches the machines themselves, so only visible ones are asked.
import { getOptional } from "./api.js";

const MAX_PEERS = 32; // the API's limit for one request
let latest = new Map();

export const usageOf = (machine) => (machine.alive ? latest.get(machine.peer) : undefined);

/** Replaces the usage of these machines, and discards that of all others. */
export async function fetchUsage(machines) {
  const peers = [...new Set(machines.filter((machine) => machine?.alive).map((machine) => machine.peer))].slice(0, MAX_PEERS);
  const answer = peers.length ? await getOptional(`usage?peers=${peers.join(",")}`) : {};
  latest = new Map(Object.entries(answer ?? {}));
  document.documentElement.classList.toggle("no-usage", answer === null);
}
