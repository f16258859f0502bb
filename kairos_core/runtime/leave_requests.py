"""Handles requests to leave the network (`cluster.leave_requests`)."""

from __future__ import annotations

import logging

from kairos_core.cluster import datastore
from kairos_core.cluster.durable_state import Leaving
from kairos_core.cluster.masters.master_departure import without_silent
from kairos_core.cluster.removal import leave_requests
from kairos_core.errors import ControlError, KairosError
from kairos_core.health.needed_masters import why_needed
from kairos_core.health.situation import Situation
from kairos_core.model import PeerId, Role
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.reconciler_driver import ReconcilerDriver

logger = logging.getLogger(__name__)


async def request_leave(
    reconciler: ReconcilerDriver, *, at_once: bool, silent: frozenset[PeerId] = frozenset()
) -> None:
    """Make this machine leave the cluster and the network permanently. Raises ControlError.

    The masters in `silent` count as offline.
    """
    if reconciler.spec.kind != "node":
        raise ControlError(
            "`kairos bridge` is not a cluster node; to disconnect it, stop it. Run this command on the node that "
            "should leave"
        )
    if not at_once:
        _check_can_leave(reconciler, silent)
    await reconciler.leave(Leaving.AT_ONCE if at_once else Leaving.ORDERLY)


def _check_can_leave(reconciler: ReconcilerDriver, silent: frozenset[PeerId]) -> None:
    """Raise ControlError if the cluster would stop without this machine."""
    view = without_silent(reconciler.look(), silent)
    decision = reconciler.actions.decision
    durable = reconciler.actions.local.durable
    if decision is None or durable.served != decision.cluster_id:
        return
    has_etcd = not datastore.is_external(view, decision, reconciler.spec)
    if reason := why_needed(Situation(view, decision), view.me, has_etcd=has_etcd):
        raise ControlError(f"{reason}. To leave anyway, and stop the cluster: kairos leave --force")


async def obey_leave_requests(driver: GossipDriver, reconciler: ReconcilerDriver) -> None:
    """Make this machine leave the network when an administrator removes it. A refused request is tried again."""
    logged = ""
    async for _ in driver.changes():
        if reconciler.view.wish_of(driver.me) is not Role.NONE:
            continue
        view = reconciler.look()
        machine = leave_requests.requested(view, reconciler.actions.decision).get(driver.me)
        if machine is None or reconciler.actions.local.durable.leaving:
            continue
        try:
            # Masters never delete a node whose name another machine uses, so this machine must not wait for that.
            is_shared = machine.node != leave_requests.deletable_name(view, machine)
            await request_leave(reconciler, at_once=is_shared or driver.me in view.replacements)
        except KairosError as error:
            if logged != str(error):
                logged = str(error)
                logger.error("an administrator has removed this machine, but it cannot leave yet: %s", error)
        else:
            logger.warning("an administrator has removed this machine, so it leaves. To rejoin later: kairos join")
            return
