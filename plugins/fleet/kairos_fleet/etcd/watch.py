"""Measures etcd on a master, and tells the other machines while its space is low."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from kairos_core import Finding, JobHost, KairosError, Metric
from kairos_core.cluster.machine_names import safe_name
from kairos_fleet.etcd.space import Space, examine, read_space
from kairos_sdk.peers.entries import publish_entry

TOPIC = "fleet-etcd"
"""The topic in which a master whose etcd is filling up reports its size and its quota."""

INTERVAL = 30.0
"""Seconds between two measurements. Each is one local request."""


class EtcdWatch:
    """Reports the space of the masters' etcd. A cluster with enough space sends nothing."""

    def __init__(self, host: JobHost) -> None:
        self._host = host
        self._own: Space | None = None

    async def run(self) -> None:
        """Measure until cancelled. A worker only waits until it becomes a master."""
        async for _ in self._host.changes():
            while self._host.engine and self._is_master():
                with suppress(KairosError):
                    if credentials := self._host.engine.etcd_credentials():
                        await self._measure(credentials)
                await asyncio.sleep(INTERVAL)
            self.report(None)

    def report(self, space: Space | None) -> None:
        """Record this master's space. The ledger changes only with the alarm, the quota, or a percent of it."""
        self._own = space
        old = read_space(self._host.cluster_entries(TOPIC).get(self._host.me.peer))
        new = space if space and space.is_low else None
        shown = old if _rounded(old) == _rounded(new) else new
        publish_entry(self._host, TOPIC, asdict(shown) if shown else None)

    def examine(self) -> Sequence[Finding]:
        """Return a finding if the etcd of an online master is full, or nearly so."""
        entries = self._host.cluster_entries(TOPIC)
        cluster = self._host.cluster
        if not entries or cluster is None:
            return ()
        masters = (each for each in self._host.cluster_members() if each.alive and each.peer in cluster.masters)
        spaces = {safe_name(each.name, each.peer): read_space(entries.get(each.peer)) for each in masters}
        return tuple(examine({name: space for name, space in spaces.items() if space}))

    def metrics(self) -> Sequence[Metric]:
        """Return the gauges for this master's etcd."""
        return tuple(self._own.metrics()) if self._own else ()

    async def _measure(self, credentials: Sequence[Path]) -> None:
        """Measure while this machine is a master. Raises OperationError if etcd does not answer."""
        from kairos_fleet.etcd.member import EtcdMember  # noqa: PLC0415 - only masters with etcd need it

        member = EtcdMember(credentials)
        while self._is_master():
            self.report(await member.space())
            await asyncio.sleep(INTERVAL)

    def _is_master(self) -> bool:
        cluster = self._host.cluster
        return cluster is not None and self._host.me.peer in cluster.masters


def _rounded(space: Space | None) -> tuple[bool, int, int] | None:
    return (space.has_alarm, space.quota, int(100 * space.share)) if space else None
