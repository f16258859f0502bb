// Formats the agent's values as text and colors.
const DAY = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" }), TIME = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const TONES = { ready: "well", idle: "plain", unknown: "plain", removed: "plain", "no-master": "note", stopped: "note", leaving: "note", failed: "wrong", silent: "wrong" };
const collator = new Intl.Collator(undefined, { numeric: true }), joiner = new Intl.ListFormat("en-GB");

export const toneOf = (machine) => TONES[machine.state] ?? "forming";
export const isMaster = (machine) => Boolean(machine.role?.startsWith("master"));
export const byName = (a, b) => collator.compare(a.label, b.label);
export const shorten = (text, most) => (text.length > most ? `${text.slice(0, most - 1)}…` : text);

export function joinNames(names) {
  const shown = names.length > 3 ? [...names.slice(0, 2), `${names.length - 2} more`] : names;
  return joiner.format(shown);
}

/** Capitalizes a finding and adds a full stop. A machine's name is not capitalized. */
export function sentence(text, machines = []) {
  if (!text) return "";
  const [word] = text.split(/[ ,:]/), isName = /[\d/]/.test(word) || machines.some((each) => each.name === word);
  return (isName ? text : text[0].toUpperCase() + text.slice(1)).replace(/([^.?!:\s])$/, "$1.");
}

/** Returns the text beside a machine's state. The agent chooses the words (health/words.py), as for `kairos status`. */
export const describeState = ({ words, silent_since }) => words.message || (silent_since ? `since ${clock(silent_since)}` : "");

/** Describes the VPN tunnel to a machine, or the gossip path if this machine has no tunnel to it. */
export function describePath({ tunnel, peer, path, relayed_by }, me) {
  if (peer === me.peer) return "this machine";
  if (tunnel) return { direct: "direct", waiting: "connecting", relayed: `through ${tunnel.relay}` }[tunnel.way];
  return relayed_by ? `through ${relayed_by}` : path || "–";
}

/** Formats a Unix time as the time of day, with the date unless it is today. */
export function clock(seconds) {
  if (Number.isNaN(new Date(seconds * 1000).getTime())) return "unknown time"; // other machines report some times
  const day = DAY.format(seconds * 1000), time = TIME.format(seconds * 1000);
  return day === DAY.format() ? time : `${day} ${time}`;
}

export function bytes(count) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let unit = 0;
  while (count >= 1000 && unit < units.length - 1) { count /= 1000; unit += 1; }
  return `${unit && count < 10 ? count.toFixed(1) : Math.round(count)} ${units[unit]}`;
}

export const percent = (fraction) => `${Math.round(fraction * 100)}%`;
export const plural = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;

export function duration(seconds) {
  const [size, unit] = [[86400, "day"], [3600, "hour"], [60, "minute"]].find(([each]) => seconds >= 2 * each) ?? [1, "second"];
  return plural(Math.max(0, Math.floor(seconds / size)), unit);
}

/** Joins the words of a command. A word with special characters is quoted, because users paste commands into a shell. */
export function shellCommand(...words) {
  return words.filter(Boolean).map((word) => (/^[\w@:./+=-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(" ");
}

/** Before the election, returns how many machines are online (`done`) of those that are needed (`total`). Later, null. */
export function formingProgress({ counts, facts, machines }) {
  if (facts.cluster_id || [...machines.values()].some((machine) => machine.role)) return null; // fixed roles need no election
  const { here, needed } = counts;
  return here < needed ? { done: here, total: needed, note: "needed to start" } : { done: here, total: counts.machines };
}
