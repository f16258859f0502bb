"""Builds a master's answer to the request `volumes`, which `listing.py` describes."""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from kairos_core import JobHost, PeerId, Role
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.cache import cache_of
from kairos_sdk.kubernetes.local_volumes import nodes_of
from kairos_sdk.kubernetes.workloads import Use
from kairos_sdk.peers.messages import Message
from kairos_sdk.text import clean
from kairos_volumes import orders
from kairos_volumes.claims import annotations_of, path_of
from kairos_volumes.cluster.groups import taken_paths
from kairos_volumes.cluster.health import problem_of
from kairos_volumes.cluster.listing import PAGE
from kairos_volumes.cluster.provisioned_claims import PROVISIONED_BY
from kairos_volumes.cluster.tracker import Tracker
from kairos_volumes.orders import Restore
from kairos_volumes.places import place_of
from kairos_volumes.restore.restores import Restores

if TYPE_CHECKING:
    from kairos_sdk.kubernetes.placement import Placement

MAX_GROUP = 100
"""Claims of a group, and workloads, that fit into one answer."""

WHY_ROOM = 30_000
"""Characters for the reasons of all nodes together, so that the answer of a large cluster fits into a message."""

RECORD_TIME = 2.0
"""Seconds that a request waits for the record of a new Node, which a master writes about a second after it appears."""

PLACEMENT_TIME = 4.0
"""Seconds for reading all pods. With more, the caller would give up."""


class Answers:
    """Answers from what the tracker and the directors of restores know now."""

    def __init__(self, host: JobHost, tracker: Tracker, restores: Restores) -> None:
        self._host = host
        self._tracker = tracker
        self._inventory = tracker.inventory
        self._restores = restores

    async def answer(self, caller: PeerId, request: Message) -> Message:
        """Raises KairosError."""
        claim = str(request.get("claim") or "")
        is_detailed = bool(claim and request.get("is_fresh"))
        if is_detailed:
            await self._wait_for_records()
        claims = self._page(caller, request)
        reply: dict[str, Any] = {
            "volumes": [self._document(each) for each in claims[:PAGE]],
            "more": len(claims) > PAGE,
            "is_enabled": self._tracker.is_enabled,
        }
        if isinstance(request.get("claims"), list):
            reply["is_selection"] = True  # without it, a holder of 0.8.0 takes the answer for the whole list
        if not claim or not claims:
            return reply
        group = sorted(self._inventory.group_of(self._inventory.volumes[claim]))
        uses = self._uses(group) if is_detailed or request.get("with_pods") else []
        if is_detailed:
            if len(group) > MAX_GROUP:
                raise OperationError(
                    f"pods link {claim} with {len(group) - 1} other claims, and Kairos handles {MAX_GROUP} together. "
                    "Give the pods separate claims"
                )
            reply["group"] = [self._document(each) for each in group if each != claim]
            reply["workloads"] = _workloads(uses)[:MAX_GROUP]
            reply |= await self._targets(uses)
            taken = self._taken_paths(group)
            for node in reply["nodes"]:
                node["conflict"] = taken.get(node["node"], "")
        for document in (*reply["volumes"], *reply.get("group", ())):
            document.update(self._history_of(document["claim"]))
            document["is_static"] = self._is_static(document["name"])
        if request.get("with_pods"):
            from kairos_sdk.kubernetes.readiness import readiness_of  # noqa: PLC0415 - only commands need it

            reply["pods"] = asdict(await readiness_of(cache_of(self._host).connect(), uses))
        return reply

    def _page(self, caller: PeerId, request: Message) -> list[str]:
        """Return the claims of the page, and one more if there is one."""
        claims = self._inventory.owned_by(str(caller)) if request.get("only_mine") else self._inventory.volumes.keys()
        if claim := request.get("claim"):
            claims = {str(claim)} & claims
        if isinstance(named := request.get("claims"), list):
            claims = {each for each in named if isinstance(each, str) and each in claims}
        after = str(request.get("after") or "")
        return heapq.nsmallest(PAGE + 1, (each for each in claims if each > after))

    def _document(self, claim: str) -> dict[str, Any]:
        it = self._tracker.summary.facts(claim)
        problem = problem_of(it)
        return {
            **asdict(it.volume),
            "is_online": it.is_online,
            "report": it.report and it.report._asdict(),
            "problem": problem and problem.to_json(),
            "progress": self._restores.progress(it.volume.uid),
            "is_swapping": self._restores.is_swapping(it.volume.uid),
        }

    def _history_of(self, claim: str) -> dict[str, Any]:
        """Describe the last `order` to restore a claim, and the `place` of its data."""
        order = None
        described = None
        with suppress(TypeError, ValueError, LookupError):
            order = Restore.from_json(orders.read(self._host, "restore", claim))
            target = PeerId.parse(order.target)
            is_offline = self._host.is_member(target) and not self._host.is_online(target)
            described = {"id": order.id, "time": order.time, "node": order.node, "is_target_offline": is_offline}
        cluster = self._host.cluster
        place = place_of(self._inventory.volumes[claim], order, cluster.generation if cluster else None)
        return {"order": described, "place": place.to_json()}

    def _is_static(self, name: str) -> bool:
        """Return True if no provisioner has created a PersistentVolume, so that the user has a manifest of it."""
        volume = self._inventory.sources.volumes.objects.get(name)
        return volume is not None and PROVISIONED_BY not in annotations_of(volume)

    def _taken_paths(self, group: Sequence[str]) -> dict[str, str]:
        """Say for each Node on which one of these claims would take the directory of another volume."""
        places = [(each.name, each.path, {each.node}) for each in self._inventory.volumes.values()]
        for name, each in self._inventory.sources.volumes.objects.items():  # also those without a claim
            places.append((name, path_of(each), nodes_of(each)))
        return taken_paths([self._inventory.volumes[claim] for claim in group], places)

    def _uses(self, group: Sequence[str]) -> list[Use]:
        """Return each workload of the claims once, with its pods that have any of them."""
        found: dict[tuple[str, int | None], Use] = {}
        for use in (use for claim in group for use in self._uses_of(claim)):
            key = str(use.workload), use.ordinal
            other = found.get(key, use)
            pods = tuple({pod.name: pod for pod in (*other.pods, *use.pods)}.values())
            found[key] = Use(
                workload=use.workload, ordinal=use.ordinal, template=use.template or other.template, pods=pods
            )
        return list(found.values())

    def _uses_of(self, claim: str) -> list[Use]:
        try:
            return self._inventory.sources.applications.uses_of(claim)
        except ValueError as error:
            raise OperationError(f"cannot follow the workloads of {claim}: {error}. Delete some of them") from None

    async def _wait_for_records(self) -> None:
        """Give a new machine the time to get its record. What it says of itself causes only the wait."""
        for _ in range(10):
            machines = self._tracker.machines
            named = {each.node.lower() for each in machines.members.values() if self._host.is_online(each.peer)}
            if all(map(machines.machine_of, named & machines.nodes)):
                return
            await asyncio.sleep(RECORD_TIME / 10)
            self._tracker.update()

    async def _targets(self, uses: Sequence[Use]) -> dict[str, Any]:
        from kairos_sdk.kubernetes.placement import placement_of  # noqa: PLC0415 - only commands need it

        placements = await placement_of(cache_of(self._host).connect(), uses, PLACEMENT_TIME)
        return {"nodes": self._nodes(placements), "joining": self._joining(placements)[:PAGE]}

    def _joining(self, placements: Mapping[str, Placement]) -> list[str]:
        """Return the Nodes that online machines are about to be, by their own word. A command may wait for them."""
        machines = self._tracker.machines
        masters = self._host.cluster.masters if self._host.cluster else ()
        found = set()
        for member in machines.members.values():
            if member.role not in (None, Role.NONE) and member.node and self._host.is_online(member.peer):
                name = clean(member.node.lower(), 253)
                own = [placements[each] for each in machines.nodes_of(member.peer) if each in placements]
                # A restored Node may still be recorded as that of the lost master whose name the new one has.
                is_free = machines.machine_of(name) in (None, member) or member.peer in masters
                if is_free and not any(each.is_ready for each in own):
                    found.add(name)
        return sorted(found)

    def _nodes(self, placements: Mapping[str, Placement]) -> list[dict[str, Any]]:
        return [
            {
                "peer": str(machine.peer),
                "name": machine.name,
                "node": node,
                "takes_pods": placement.takes_pods,
                "suits_pods": not placement.why,
                "why": placement.why[: WHY_ROOM // len(placements)],
            }
            for node, placement in placements.items()
            if (machine := self._tracker.machines.machine_of(node)) and self._host.is_online(machine.peer)
            # A renamed machine's old Node remains for a while.
            if len(self._tracker.machines.nodes_of(machine.peer)) == 1 or node == machine.node.lower()
        ]


def _workloads(uses: Sequence[Use]) -> list[dict[str, Any]]:
    """Describe each workload once, also a StatefulSet with several replicas in the group."""
    workloads = {str(use.workload): use.workload for use in uses}
    expecting = {str(use.workload) for use in uses if use.expects_pod}
    return [
        {"name": name, "returns": workloads[name].returns, "expects_pod": name in expecting}
        for name in sorted(workloads)
    ]
