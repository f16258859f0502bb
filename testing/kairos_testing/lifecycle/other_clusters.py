"""The invariant that no cluster loses its masters or its objects to another one. `Bucket` checks their copies."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.kubernetes_api import OBJECT_PREFIX, OBJECTS, ApiUnavailable, KubernetesApi
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.terminal import Terminal
from kairos_testing.lifecycle.world import World

SIDE_BY_SIDE = 30.0
"""Seconds for which two clusters run on one LAN. Machines find each other sooner, and a new backup is copied."""


@dataclass(frozen=True, slots=True)
class Holdings:
    """The names of a cluster's ready masters and of its objects."""

    cluster_ids: frozenset[str]
    masters: frozenset[str]
    objects: frozenset[str]


class WatchedCluster:
    """Asks the masters of a cluster themselves, because a laptop might have changed sides with them."""

    def __init__(self, world: World, masters: Sequence[Host], holdings: Holdings) -> None:
        self._world = world
        self._masters = masters
        self._expected = holdings
        self._api = KubernetesApi(masters[0], Terminal(masters[0], world.patience, world.terminal.note))

    @classmethod
    async def of(cls, world: World) -> WatchedCluster:
        """Record what the cluster of a world has now."""
        masters = [host for host in await world.masters() if host.is_on]
        status = await world.until("the bridge answers", lambda: world.laptop.get("status"))
        names = frozenset(host.name for host in masters)
        return cls(world, masters, Holdings(frozenset([status["cluster_id"]]), names, world.model.contents.objects))

    async def require_unchanged(self) -> None:
        """Raise Violation unless the cluster has what it had. Its masters may still be starting."""

        async def is_unchanged() -> bool:
            return await self._read() == self._expected

        try:
            await self._world.until("the cluster is unchanged", is_unchanged)
        except Violation:
            raise Violation(f"clusters_stay_apart: {self._expected} has become {await self._read()}") from None

    async def _read(self) -> Holdings:
        statuses = {host.name: status for host in self._masters if (status := await host.get("status"))}
        ready = {name: each["me"]["role"] or "" for name, each in statuses.items() if each["phase"] == "ready"}
        names = []
        with suppress(ApiUnavailable):
            names = [each["metadata"]["name"] for each in (await self._api.ask("GET", OBJECTS))["items"]]
        return Holdings(
            frozenset(each["cluster_id"] for each in statuses.values()),
            frozenset(name for name, role in ready.items() if role.startswith("master")),
            frozenset(name for name in names if name.startswith(OBJECT_PREFIX)),
        )
