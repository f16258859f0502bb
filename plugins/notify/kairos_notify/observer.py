"""Reads the findings and the status from this machine's own agent."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any

from kairos_app.api.client import ApiClient
from kairos_app.api.status import ActivityDocument, StatusDocument
from kairos_core import ControlError, JobHost, PeerId
from kairos_core.cluster.machine_names import safe_name, unique_names
from kairos_notify.naming import NAME
from kairos_notify.problems import Problem, problem_of
from kairos_notify.samples import Machine, View
from kairos_notify.senders import masters_of, nodes_of

Document = Mapping[str, Any]


def _is_disturbing(activity: ActivityDocument, lost: Collection[str]) -> bool:
    """Return True if an operation explains a problem. One that waits for a lost machine may never end."""
    if activity["state"] == "waiting":
        return not any(peer in lost for peer in activity["machines"])
    return activity["state"] == "running"


class Observer:
    """A client of the agent's API. Its methods raise ControlError while the agent starts or stops."""

    def __init__(self, host: JobHost) -> None:
        self._host = host
        self._has_problems = False

    async def check(self) -> tuple[Document, list[Problem]]:
        """Return the doctor's summary, and the problems among its other findings."""
        summary, *findings = await self._get("doctor")
        me = self._host.me
        name = safe_name(me.name, me.peer)
        problems = [problem for each in findings if (problem := problem_of(each, name))]
        self._has_problems = bool(problems)
        return summary, problems

    async def view(self, summary: Document, senders: Collection[PeerId], told: Iterable[Problem]) -> View:
        """Return what a sender knows about the machines. `told` are the open problems."""
        host = self._host
        # The status grows with the cluster, and adds nothing while there is no problem.
        status = await self._status() if summary["verdict"] != "ok" or self._has_problems else None
        machines = self._listed_in(status) if status else self._all_ready()
        for problem in told:
            peer = problem.peer
            if peer in machines and machines[peer].state == "silent" and problem.is_loss:
                # A planned restart that has overrun explains nothing any more.
                machines[peer] = replace(machines[peer], is_in_maintenance=False)
            elif problem.machine and peer not in machines and (state := await self._state_of_unlisted(problem)):
                machines[peer] = Machine(peer=peer, name=problem.machine, state=state, is_in_summary=False)
        lost = {peer for peer, each in machines.items() if each.state == "silent" and not each.is_in_maintenance}
        return View(
            me=str(host.me.peer),
            summary=summary,
            machines=machines,
            reports={str(peer): entry for peer, entry in host.cluster_entries(NAME).items()},
            senders=[str(peer) for peer in senders],
            is_busy=bool(status and any(_is_disturbing(each, lost) for each in status["activities"])),
        )

    def _all_ready(self) -> dict[str, Machine]:
        """Return the machines if the summary is good. One that has failed since is missed by just this check."""
        return self._machines({each.peer: Machine(peer="", name=each.name) for each in nodes_of(self._host)})

    def _listed_in(self, status: StatusDocument) -> dict[str, Machine]:
        rows = (each for each in status["machines"] if each["kind"] == "node" and each["state"] != "removed")
        return self._machines(
            {
                PeerId.parse(each["peer"]): Machine(
                    peer="", name=each["name"], state=each["state"], message=each["message"]
                )
                for each in rows
            }
        )

    def _machines(self, found: dict[PeerId, Machine]) -> dict[str, Machine]:
        """Complete the machines with their safe names, and with what the status does not say."""
        me = self._host.me
        found.setdefault(me.peer, Machine(peer="", name=me.name))
        names = unique_names({peer: each.name for peer, each in found.items()})
        entries = self._host.cluster_entries("peers")
        masters = masters_of(self._host)
        machines = {}
        for peer, each in found.items():
            machines[str(peer)] = replace(
                each,
                peer=str(peer),
                name=names[peer][:63],
                is_in_maintenance=bool(entries.get(peer, {}).get("maintenance")),
                is_master=peer in masters,
            )
        return machines

    async def _state_of_unlisted(self, problem: Problem) -> str | None:
        """Return the state of a machine that the status omits or calls removed. None: the owner has given it up.

        The cluster replaces a lost master by itself, and the entries of a silent machine expire. Neither ends the
        problem.
        """
        try:
            peer = PeerId.parse(problem.peer)
            removal = await self._get("machines", problem.peer, "removal")
        except ValueError:
            return None
        except ControlError:  # it has left or is revoked, or this agent has yet to learn of it
            return "unknown" if self._host.is_catching_up else None
        cluster = self._host.cluster
        was_master = cluster is not None and peer in cluster.former_masters
        is_deleted = peer in self._host.cluster_entries("peers") and not was_master  # with kubectl
        return "silent" if removal["state"] == "present" and not is_deleted else None

    async def _get(self, *path: str) -> Any:
        return await asyncio.to_thread(self._client().get, *path)

    async def _status(self) -> StatusDocument:
        return await asyncio.to_thread(self._client().status)

    def _client(self) -> ApiClient:
        return ApiClient(f"unix://{self._host.api_socket}", {})
