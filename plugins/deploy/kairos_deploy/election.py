"""Lets only the machines that suit best stand in a new cluster's election. The others are workers until it is over."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from kairos_deploy.machine import AgentStatus, Machine, on_each
from kairos_deploy.master_plan import Candidate, best
from kairos_deploy.preflight import is_installed
from kairos_deploy.role_file import ANY_ROLE, ROLE_FILE, ROLE_PATH, WORKER_UNTIL_ELECTION, has_temporary_role


class Election:
    """The temporary roles of one deployment. Without a call of `prefer`, it only removes those of an earlier run."""

    def __init__(self, machines: Sequence[Machine]) -> None:
        self.excluded: list[Machine] = []  # these have the temporary role, or get it when they are installed
        self._machines = machines
        self._candidates: Mapping[Machine, Candidate] = {}
        self._masters = 1
        self._engine = ""

    def prefer(self, candidates: Mapping[Machine, Candidate], masters: int, engine: str) -> list[Candidate]:
        """Exclude all candidates but the best ones, and return those."""
        self._candidates = candidates
        self._masters = masters
        self._engine = engine
        chosen = self._best_of(candidates)
        self.excluded = [machine for machine in candidates if machine not in chosen and _is_undecided(machine)]
        return [candidates[machine] for machine in chosen]

    def files_for(self, machine: Machine) -> dict[str, str]:
        """Return the configuration files, by name, for a machine that is not installed yet."""
        if is_installed(machine):
            return {}
        if machine in self.excluded:
            return {ROLE_FILE: WORKER_UNTIL_ELECTION}
        return {ROLE_FILE: ANY_ROLE} if has_temporary_role(machine) else {}

    async def update_installed(self) -> None:
        """Correct the roles that an earlier run has left. It may have had other machines, or was interrupted."""
        installed = [machine for machine in self._machines if is_installed(machine)]
        outdated = [machine for machine in installed if has_temporary_role(machine) != (machine in self.excluded)]
        await self._write_roles(outdated)

    async def continue_without(self, failed: Collection[Machine], nodes_to_start: int) -> None:
        """Let the next best machines stand in place of failed ones, if enough machines are left to elect."""
        working = [machine for machine in self._machines if machine not in failed]
        if len(working) >= nodes_to_start and not any(machine.status.cluster_id for machine in working):
            await self._include(self._best_of([machine for machine in self._candidates if machine in working]))

    async def finish(self) -> list[Machine]:
        """Remove the temporary role from the machines that are in a cluster. Return those whose agent restarts."""
        return await self._include([machine for machine in self.excluded if machine.status.cluster_id])

    def _best_of(self, machines: Collection[Machine]) -> list[Machine]:
        chosen = best([self._candidates[machine] for machine in machines], self._masters, self._engine)
        return [machine for machine in machines if self._candidates[machine] in chosen]

    async def _include(self, machines: Sequence[Machine]) -> list[Machine]:
        changing = [machine for machine in machines if machine in self.excluded]
        self.excluded = [machine for machine in self.excluded if machine not in changing]
        return await self._write_roles(changing)

    async def _write_roles(self, machines: Sequence[Machine]) -> list[Machine]:
        """Give machines their role, and return those that have it. A failure is only printed."""

        async def write(machine: Machine) -> None:
            if machine in self.excluded:
                machine.say("restarting the agent as a worker, because another machine suits better as a master")
                await machine.ssh.step("set_role", ROLE_PATH, WORKER_UNTIL_ELECTION)
            else:
                machine.say("restarting the agent without its temporary role")
                await machine.ssh.step("set_role", ROLE_PATH, "")
            machine.status = AgentStatus()

        errors = await on_each(machines, write)
        for machine, error in errors.items():
            machine.say(f"warning: {ROLE_PATH} may be outdated ({error}). To correct it, run this command again.")
        return [machine for machine in machines if machine not in errors]


def _is_undecided(machine: Machine) -> bool:
    """Return False if the machine may be a master already. Its agent may be stopped, and cannot tell."""
    if machine.status.peer:
        return not machine.status.cluster_id
    return not machine.facts.all("election")
