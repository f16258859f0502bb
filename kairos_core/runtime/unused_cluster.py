"""Records whether this node's cluster is in use, and leaves an unused one for another. See `generations.unused`."""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import suppress

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.generations import fencing, unused
from kairos_core.cluster.generations.unused import Reports, Use
from kairos_core.errors import EngineError, StoreError
from kairos_core.interfaces import Engine
from kairos_core.kubernetes.user_objects import UserObjects
from kairos_core.ledger.buckets import CLUSTER_USE
from kairos_core.model import EngineState
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.reconciler_driver import ReconcilerDriver

logger = logging.getLogger(__name__)

CHECK_INTERVAL = 10.0
"""Seconds between two checks while the network has several clusters."""

SEARCH_INTERVAL = 300.0
"""Seconds between two searches for the user's objects while the cluster cannot move yet. Each lists every kind."""


def report_use(driver: GossipDriver, cluster_id: str, use: Use) -> None:
    """Publish this member's report on a cluster."""
    with suppress(ValueError):  # a full ledger, which the status shows
        driver.publish(CLUSTER_USE, f"{cluster_id}/{driver.me}", {"use": use.value})


def _read_reports(driver: GossipDriver) -> Reports:
    reports = {}
    for entry in driver.entries(CLUSTER_USE):
        with suppress(ValueError, KeyError, TypeError):
            reports[entry.key.removesuffix(f"/{entry.author}"), entry.author] = Use(entry.content["use"])
    return reports


class UnusedClusterDriver:
    """Moves this node out of a cluster that nobody has used. With one cluster, it sends no request."""

    def __init__(self, driver: GossipDriver, reconciler: ReconcilerDriver, engine: Engine | None) -> None:
        self._driver = driver
        self._reconciler = reconciler
        self._engine = engine
        self._search_at = 0.0

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._remember_use())
            async for _ in self._driver.changes():
                while ours := self._contested_cluster():
                    with suppress(StoreError):  # the status shows a failing disk
                        await (self._lead(ours) if self._is_master else self._follow(ours))
                    await asyncio.sleep(CHECK_INTERVAL)

    @property
    def _is_master(self) -> bool:
        return bool(self._reconciler.actions.local.durable.served)

    async def _remember_use(self) -> None:
        """On a master, save that the kubeconfig was fetched. A bridge deletes its report when it exits."""
        async for _ in self._driver.changes():
            durable = self._reconciler.actions.local.durable
            if durable.served in ("", durable.used):
                continue
            reports = _read_reports(self._driver).items()
            if any(use is Use.USED and cluster_id == durable.served for (cluster_id, _), use in reports):
                with suppress(StoreError):
                    await self._reconciler.note_use(durable.served)

    def _contested_cluster(self) -> Decision | None:
        """Return the cluster that runs here, if the network has another one."""
        actions = self._reconciler.actions
        view = self._reconciler.view
        ours = actions.decision
        durable = actions.local.durable
        if ours is None or durable.runs != ours.cluster_id or durable.leaving:
            return None
        return ours if actions.fenced_by or view.signed_rivals or fencing.rivals(view, ours) else None

    async def _follow(self, ours: Decision) -> None:
        view = self._reconciler.look()
        reports = _read_reports(self._driver)
        kept = unused.cluster_to_join(view, ours, reports)
        if kept is not None and unused.has_given_way(view, ours, kept, reports):
            await self._move(ours, kept)

    async def _lead(self, ours: Decision) -> None:
        """Report on this master's cluster. Move only right after a search, by this master or by one that has moved."""
        use = await self._examine(ours)
        if use is Use.USED:
            await self._reconciler.note_use(ours.cluster_id)
        if use is not None:
            report_use(self._driver, ours.cluster_id, use)
        view = self._reconciler.look()
        reports = _read_reports(self._driver)
        # The other masters may have taken etcd's quorum with them.
        is_proven = use is Use.UNUSED or unused.has_master_left(view, ours, reports)
        if is_proven and (kept := self._destination(ours)) and self._contested_cluster() == ours:
            report_use(self._driver, ours.cluster_id, Use.GIVEN_UP)
            await self._move(ours, kept)

    def _destination(self, ours: Decision) -> Decision | None:
        """Return the cluster to join, if all masters have found ours unused."""
        view = self._reconciler.look()
        reports = _read_reports(self._driver)
        if self._is_known_as_used(ours) or unused.masters_reports(view, ours, reports) - {Use.UNUSED, Use.GIVEN_UP}:
            return None
        return unused.cluster_to_join(view, ours, reports)

    def _is_known_as_used(self, ours: Decision) -> bool:
        durable = self._reconciler.actions.local.durable
        return unused.is_known_as_used(self._reconciler.look(), ours, durable, _read_reports(self._driver))

    async def _examine(self, ours: Decision) -> Use | None:
        """Return whether the cluster is in use, or None if this master cannot tell now."""
        if self._is_known_as_used(ours):
            return Use.USED
        status = self._reconciler.actions.local.engine
        is_due = time.monotonic() >= self._search_at or self._destination(ours) is not None
        if self._engine is None or status.state is not EngineState.READY or status.kubeconfig is None or not is_due:
            return None
        try:
            found = await UserObjects(status.kubeconfig.get_secret_value(), "kairos").find(self._engine.add_ons)
        except (EngineError, KeyError, TypeError) as error:
            logger.debug("cannot tell whether the cluster is in use: %r", error)
            return None
        self._search_at = time.monotonic() + SEARCH_INTERVAL
        if found:
            logger.info("the cluster %s is in use, because it has the object %s", ours.cluster_id, found)
        return Use.USED if found else Use.UNUSED

    async def _move(self, ours: Decision, kept: Decision) -> None:
        logger.warning("nobody has used the cluster %s, so this machine joins %r", ours.cluster_id, kept.cluster_id)
        await self._reconciler.give_way(kept)
