"""Lets a master or `kairos bridge` ask another machine to leave permanently, and handles the request on that machine.

The request is the role `none` with a `leave` flag, so a machine with an older release still leaves Kubernetes.
"""

from __future__ import annotations

import logging

from kairos_core.cluster import roles
from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import View
from kairos_core.errors import ControlError, KairosError
from kairos_core.health.summary import Situation
from kairos_core.ledger.buckets import ROLES
from kairos_core.model import PeerId, Role
from kairos_core.runtime.admin_requests import ready_masters, request_leave
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.reconciler_driver import ReconcilerDriver

logger = logging.getLogger(__name__)

LEAVE_REQUEST = {"role": Role.NONE.value, "leave": True}


def check_leave_request(view: View, decision: Decision | None, peer: PeerId) -> None:
    """Raise ControlError if the target machine would ignore a leave request, or the cluster would not survive it."""
    situation = Situation(view, decision)
    name = situation.name_of(peer)
    if peer not in situation.nodes:
        raise ControlError(f"{name} is not a machine of this cluster. See: kairos status")
    if peer not in view.alive:
        raise ControlError(
            f"the machine {name} does not answer, so it cannot leave the cluster by itself. See: "
            "docs/how-to/remove-a-machine.md"
        )
    if not _may_ask(view, decision, view.me):
        raise ControlError(
            f"only a master or `kairos bridge` can ask another machine to leave. On {name}: kairos leave"
        )
    is_master = decision is not None and peer in roles.masters(view, decision)
    if decision is None or (is_master and not set(ready_masters(view, decision)) - {peer}):
        raise ControlError(f"no other master is ready to remove {name} from the cluster. On {name}: kairos leave")


async def obey_leave_requests(driver: GossipDriver, reconciler: ReconcilerDriver) -> None:
    """Make this machine leave the network when a master or `kairos bridge` asks it to. Each request is tried once."""
    key, tried = str(driver.me), None
    async for _ in driver.changes():
        entry = driver.get(ROLES, key)
        if entry is None or entry is tried or entry.content != LEAVE_REQUEST:
            continue
        if _may_ask(reconciler.look(), reconciler.actions.decision, entry.author):
            tried = entry
            logger.warning("the node %s asks this machine to leave the network", entry.author)
            try:
                await request_leave(reconciler, at_once=False)
                return
            except KairosError as error:
                logger.error("this machine cannot leave the network as requested: %s", error)


def _may_ask(view: View, decision: Decision | None, asker: PeerId) -> bool:
    is_bridge = asker in view.nodes and view.nodes[asker].kind == "operator"
    return is_bridge or (decision is not None and asker in roles.masters(view, decision))
