"""Handles requests to leave the network (`cluster.leave_requests`), and checks whether a cluster is lost."""

from __future__ import annotations

import logging

from kairos_core.cluster import leave_requests, roles
from kairos_core.cluster.durable_state import Leaving
from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import View
from kairos_core.deprecation import keep_old_names
from kairos_core.errors import ControlError, KairosError
from kairos_core.model import PeerId, Role
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.reconciler_driver import ReconcilerDriver

logger = logging.getLogger(__name__)

NEEDS_ORDER = "needs a signed order in this network. Run this where the operator's key is:"


def check_is_lost(view: View, decision: Decision | None) -> None:
    """Raise ControlError unless a cluster was elected and has no ready master."""
    if decision is None:
        raise ControlError(
            f"the master election of cluster generation {view.generation} has not finished, so there is no cluster to "
            "replace. To see why, run: kairos doctor. If the election can never finish, use --force"
        )
    ready = ready_masters(view, decision)
    if ready:
        names = ", ".join(view.nodes[peer].name or peer.short for peer in ready if peer in view.nodes)
        raise ControlError(
            f"the cluster {decision.cluster_id} is running on {names}. A new generation would abandon everything "
            "in it. If that is what you want, use --force" + ("" if view.mandate else " on a master")
        )


def ready_masters(view: View, decision: Decision) -> list[PeerId]:
    """Return the masters that answer and whose Kubernetes is ready."""
    masters = roles.masters(view, decision) & view.alive
    return sorted(peer for peer in masters if peer in view.reports and view.reports[peer].engine == "ready")


async def request_leave(reconciler: ReconcilerDriver, *, at_once: bool) -> None:
    """Make this machine leave the cluster and the network permanently. Raises ControlError."""
    if reconciler.spec.kind != "node":
        raise ControlError(
            "`kairos bridge` is not a cluster node; to disconnect it, stop it. Run this command on the node that "
            "should leave"
        )
    if not at_once:
        _check_can_leave(reconciler)
    await reconciler.leave(Leaving.AT_ONCE if at_once else Leaving.ORDERLY)


def _check_can_leave(reconciler: ReconcilerDriver) -> None:
    """Raise ControlError if this node is the cluster's only ready master."""
    view = reconciler.look()
    decision = reconciler.actions.decision
    durable = reconciler.actions.local.durable
    if decision is None or durable.served != decision.cluster_id or set(ready_masters(view, decision)) - {view.me}:
        return
    others = len(view.candidates()) - 1
    raise ControlError(
        f"this is the only master of cluster {decision.cluster_id} that is ready: if it leaves, the cluster ends"
        f"{f', for {others} more nodes too' if others else ''}. Start another master first, or end the cluster with: "
        "kairos leave --force"
    )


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


keep_old_names(__name__)
