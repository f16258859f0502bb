"""Watches all that a master must know while there are volumes, and records the machine of each new one."""

from __future__ import annotations

import asyncio
import heapq
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Any

from kairos_core import ApiServerUnavailableError, EngineError, Finding, Severity
from kairos_core.model import Command
from kairos_sdk.kubernetes.applications import follow_applications
from kairos_sdk.kubernetes.cache import FAILING_AFTER, Query, cache_of
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.machines import NodeMachines, NodeTables, follow_nodes
from kairos_sdk.kubernetes.tables import Table
from kairos_sdk.text import clean
from kairos_volumes import finding_kinds
from kairos_volumes.claims import MACHINES, Object, annotations_of, is_shared
from kairos_volumes.cluster.discovery import LOST_AFTER, Inventory, Sources
from kairos_volumes.cluster.enabling import MARK, is_enabled
from kairos_volumes.cluster.entries import MAX_FINDINGS
from kairos_volumes.cluster.outlines import CLAIMS, SAVED, VOLUMES
from kairos_volumes.cluster.summary import Summary
from kairos_volumes.shared_parts import SharedParts

RETRY = 1.0
"""Seconds until an annotation that is still missing is written again."""


class Tracker:
    """Its `inventory` and `summary` may be incomplete until it `is_complete`. After that, they may only be outdated."""

    def __init__(self, parts: SharedParts, sources: Sources, nodes: NodeTables, marks: Table[bool]) -> None:
        self.inventory = Inventory(sources)
        self.summary = Summary(parts.host, self.inventory)
        self.tables: tuple[Table[Any], ...] = (*sources.tables, *nodes.tables, marks)
        self.machines = NodeMachines({}, {}, ())
        self.is_complete = False
        self._parts = parts
        self._nodes = nodes
        self._marks = marks
        self._first_refresh: float | None = None
        self._has_unrecorded = asyncio.Event()
        self._refused_since: dict[str, float] = {}
        self._refusals: dict[str, str] = {}  # only those that have lasted

    @property
    def is_current(self) -> bool:
        """True if no watch is interrupted."""
        return not any(table.error for table in self.tables)

    @property
    def is_enabled(self) -> bool:
        """True if the cluster's scheduled backups are on."""
        return is_enabled(self._parts, has_mark=bool(self._marks.objects))

    @property
    def is_waiting(self) -> bool:
        """True if an `update` is needed soon, even without a change."""
        return bool(self.inventory.missing_since or self.inventory.unrecorded)

    def update(self, *, has_time_passed: bool = False) -> None:
        """Take in the changes of Kubernetes and of the ledger. If time has passed, any backup may have become late."""
        host = self._parts.host
        now = time.monotonic()
        if self.is_current:
            self.machines = self._nodes.machines(host.cluster_members())
            self.inventory.refresh(self.machines, now)
            self._first_refresh = self._first_refresh or now
            # A claim without its volume may be in a restore that is not seen yet. Its owner must not miss it.
            self.is_complete |= not self.inventory.missing_since or now - self._first_refresh >= LOST_AFTER
        else:  # the wait for a missing volume counts only while the watches run
            self.inventory.missing_since = dict.fromkeys(self.inventory.missing_since, now)
        self._refusals = {claim: why for claim, why in self._refusals.items() if claim in self.inventory.unrecorded}
        if self.inventory.unrecorded:
            self._has_unrecorded.set()
        self.summary.update(is_enabled=self.is_enabled, has_time_passed=has_time_passed)

    def findings(self) -> list[Finding]:
        """Report the volumes that cannot be fully described, or recorded."""
        kinds = (
            (Severity.WRONG, finding_kinds.UNREADABLE.code, "describe", self.inventory.problems),
            (Severity.WRONG, finding_kinds.NOT_RECORDED.code, "record the machine of", self._refusals),
            (Severity.NOTE, "volume-crowded", "follow the workloads of", self.inventory.crowded),
        )
        return [
            Finding(
                "volumes", severity, f"cannot {doing} the volume {claim}: {why}", _show(claim), code=code, subject=claim
            )
            for severity, code, doing, problems in kinds
            for claim, why in heapq.nsmallest(MAX_FINDINGS, problems.items())
        ]

    async def keep_recording(self) -> None:
        """Write the annotation `MACHINES` on each PersistentVolume with a new owner, until cancelled."""
        while await self._has_unrecorded.wait():
            self._has_unrecorded.clear()
            with suppress(EngineError):  # an API server that is down is no problem of a volume
                await self._record_all(cache_of(self._parts.host).connect())
            await asyncio.sleep(RETRY)

    async def _record_all(self, api: KubernetesClient) -> None:
        unrecorded = self.inventory.unrecorded
        self._refused_since = {claim: since for claim, since in self._refused_since.items() if claim in unrecorded}
        for claim in sorted(unrecorded):
            try:
                await self._record(api, claim)
            except ApiServerUnavailableError:
                raise
            except EngineError as error:
                now = time.monotonic()
                if now - self._refused_since.setdefault(claim, now) >= FAILING_AFTER:
                    self._refusals[claim] = clean(str(error), 400)

    async def _record(self, api: KubernetesClient, claim: str) -> None:
        if claim not in self.inventory.unrecorded:
            return
        volume = self.inventory.volumes[claim]
        seen = self.inventory.sources.volumes.objects.get(volume.name)
        item = await api.get("PersistentVolume", "", volume.name)
        is_same = item and seen and item["metadata"]["uid"] == seen["metadata"]["uid"]
        is_unchanged = self.inventory.volumes.get(claim) == volume and claim in self.inventory.unrecorded
        if not (item and is_same and is_unchanged):
            return
        if is_shared(item) or not annotations_of(item).get(MACHINES):
            await api.amend(item, {"metadata": {"annotations": {MACHINES: volume.machines}}})


def _show(claim: str) -> str:
    namespace, _, name = claim.partition("/")
    return Command(f"kubectl get pvc {name} -n {namespace} -o yaml")


@asynccontextmanager
async def track(parts: SharedParts, changed: Callable[[], None]) -> AsyncIterator[Tracker]:
    """Provide a tracker, and call `changed` whenever it needs an `update`."""
    cache = cache_of(parts.host)
    tables: dict[Query[Object], Table[Object]] = {}

    def on_claims(claims: set[str]) -> None:
        tracker.inventory.mark_stale(claims)
        changed()

    def on_objects(query: Query[Object], changes: Mapping[str, Object | None]) -> None:
        on_claims(set(sources.claims_of(tables[query], changes)))

    # Nothing suspends this task before the `yield`, so no reader is called before the tracker exists.
    async with AsyncExitStack() as stack:
        for query in (VOLUMES, SAVED, CLAIMS):
            tables[query] = await stack.enter_async_context(cache.follow(query, partial(on_objects, query)))
        applications = await stack.enter_async_context(follow_applications(cache, on_claims))
        nodes = await stack.enter_async_context(follow_nodes(cache, changed))
        marks = await stack.enter_async_context(cache.follow(MARK, lambda _: changed()))
        sources = Sources(
            volumes=tables[VOLUMES], saved=tables[SAVED], claims=tables[CLAIMS], applications=applications
        )
        tracker = Tracker(parts, sources, nodes, marks)
        yield tracker
