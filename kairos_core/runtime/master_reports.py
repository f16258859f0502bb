"""Publishes facts that only masters know, such as deleted Kubernetes Nodes, and reads the other masters' reports."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import replace

from kairos_core.cluster.generations.continuation import has_current_data
from kairos_core.health.master_reports import DeletedNodes, MasterReport
from kairos_core.health.situation import Situation
from kairos_core.ledger.buckets import MASTER_REPORTS
from kairos_core.model import EngineState, PeerId
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.reconciler_driver import ReconcilerDriver

logger = logging.getLogger(__name__)

REPORT_INTERVAL = 5.0
"""Seconds between updates. They use the Node names from the engine's last health check, and send no request."""


async def publish_master_report(
    driver: GossipDriver,
    reconciler: ReconcilerDriver,
    stale_cordons: Callable[[], frozenset[str]] = frozenset,
    expired: Callable[[], Mapping[PeerId, str]] = dict,
) -> None:
    """Keep this node's entry in the ledger bucket `master-reports` up to date while it is a master.

    Until a new master is ready, it repeats which Nodes the earlier masters have reported as deleted. Otherwise those
    machines would count as offline again during each restore or move.
    """
    deleted: DeletedNodes | None = None
    inherited: frozenset[PeerId] = frozenset()
    while True:
        await asyncio.sleep(REPORT_INTERVAL)
        local = reconciler.actions.local
        decision = reconciler.actions.decision
        situation = Situation(reconciler.view, decision)
        if driver.me not in situation.masters:
            inherited = read_master_reports(driver, situation).deleted
        elif inherited:
            _publish(driver, replace(_report_of(driver, driver.me), deleted=inherited))
            inherited = frozenset()
        status = local.engine
        if status.state is not EngineState.READY or not status.nodes:
            continue
        if decision and not has_current_data(decision, local.durable):  # the names are from before a restore
            continue
        deleted = deleted or DeletedNodes(_report_of(driver, driver.me).deleted)
        report = MasterReport(
            deleted=deleted.find(reconciler.look(), status.nodes, decision),
            has_external_datastore=_has_external_datastore(reconciler),
            stale_cordons=stale_cordons(),
            expired=expired(),
        )
        _publish(driver, report)


async def publish_external_datastore(driver: GossipDriver, reconciler: ReconcilerDriver) -> None:
    """Publish that this master uses an external database as soon as it is set up with one.

    A ready master that has not said so counts as one with etcd, and the advice for a failing one depends on it too.
    """
    async for _ in driver.changes():
        if _has_external_datastore(reconciler) and not (report := _report_of(driver, driver.me)).has_external_datastore:
            _publish(driver, replace(report, has_external_datastore=True))


def _has_external_datastore(reconciler: ReconcilerDriver) -> bool:
    return reconciler.engine is not None and reconciler.engine.has_external_datastore


def _publish(driver: GossipDriver, report: MasterReport) -> None:
    try:
        driver.publish(MASTER_REPORTS, str(driver.me), report.encode())
    except ValueError:  # a full ledger, which the status shows
        logger.debug("cannot publish this master's report", exc_info=True)


def read_master_reports(driver: GossipDriver, it: Situation) -> MasterReport:
    """Merge the reports of the ready masters, or of all masters while none is ready. Other authors are ignored."""
    reports = [_report_of(driver, peer) for peer in it.serving or it.masters]
    return MasterReport(
        deleted=frozenset().union(*(each.deleted for each in reports)),
        has_external_datastore=it.has_external_datastore,
        stale_cordons=frozenset().union(*(each.stale_cordons for each in reports)),
    )


def _report_of(driver: GossipDriver, master: PeerId) -> MasterReport:
    entry = driver.get(MASTER_REPORTS, str(master))
    return MasterReport.decode(entry.content if entry else None)
