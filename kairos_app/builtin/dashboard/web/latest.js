// Holds the newest overview, so that a dialog can describe the cluster as it is now, and not as it was when it opened.
export let overview = null;

export const setOverview = (value) => { overview = value; };

/** Returns the newest data of a machine. One that has left keeps its last data. */
export const latest = (machine) => overview.machines.get(machine.peer) ?? machine;
