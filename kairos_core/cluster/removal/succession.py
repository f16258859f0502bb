"""Decides how a blank machine takes over from a dead one (`kairos node replace`). No I/O.

The request is the dead machine's removal (`leave_requests`), which also names the successor. Then:

1. A master deletes the dead machine's Node, and its datastore member.
2. The successor leaves Kubernetes, if it has already joined, and leases the dead machine's VPN address.
3. The successor saves its new names, and joins. If the dead machine was a master, its position is kept until then.

The cluster's only master cannot leave, so it keeps its Node and its address.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.joining.node_name import kubernetes_name
from kairos_core.cluster.masters import roles
from kairos_core.cluster.removal import leave_requests, node_removal
from kairos_core.cluster.view import Replacement, View
from kairos_core.model import PeerId

MAX_PREDECESSORS = 64
"""The most identities that are listed for one machine. Without an operator key, any bridge can write a long chain."""


def inherited(view: View, decision: Decision | None) -> dict[PeerId, Replacement]:
    """Return the authorized replacements by successor. A machine replaces at most one other."""
    ordered = sorted(leave_requests.replacements(view, decision).items(), reverse=True)
    return {each.successor: each for _, each in ordered}


def predecessors(replacements: Mapping[PeerId, Replacement], peer: PeerId) -> tuple[PeerId, ...]:
    """Return the identities that a machine has replaced, the latest first. `replacements` is from `inherited`."""
    found = [peer]
    while (each := replacements.get(found[-1])) and each.peer not in found and len(found) <= MAX_PREDECESSORS:
        found.append(each.peer)
    return tuple(found[1:])


def pending(view: View, decision: Decision | None, durable: DurableState) -> Replacement | None:
    """Return the replacement that this machine still has to carry out, if any."""
    mine = inherited(view, decision).get(view.me) if view.replacements else None
    return mine if mine and str(mine.peer) != durable.replaces else None


def is_only_master(view: View, decision: Decision, peer: PeerId) -> bool:
    """Return True if the cluster has no other master, apart from those that are being removed."""
    return roles.masters(view, decision) - leave_requests.requested(view, decision).keys() == {peer}


def is_node_deleted(view: View, decision: Decision, replacement: Replacement) -> bool:
    """Return True if no master has to delete the dead machine's Node any more."""
    dead = leave_requests.requested(view, decision)[replacement.peer]
    statuses = node_removal.statuses_of(view, decision, dead.peer)
    return not leave_requests.deletable_name(view, dead) or any(status.is_done for status in statuses)


def taken_over(durable: DurableState, replacement: Replacement, host_name: str) -> DurableState:
    """Return this machine's state with the name of the dead machine."""
    name = "" if replacement.name == host_name else replacement.name
    return replace(durable, replaces=str(replacement.peer), name=name)


def is_in_use(view: View, node_name: str, *, apart_from: Collection[PeerId] = ()) -> bool:
    """Return True if a machine has this name in Kubernetes."""
    names = {node.node.lower() for peer, node in view.known.items() if node.node and peer not in apart_from}
    return node_name.lower() in names


def name_for_restore(view: View, decision: Decision, host_name: str) -> str | None:
    """Return the node name of the lost master that this machine is a reinstallation of, if there is one.

    The restore ends that master's role and its Node, so nothing is taken from it.
    """
    offline = (node for peer, node in sorted(view.known.items()) if peer not in view.alive)
    lost = next((node for node in offline if node.name == host_name and node.serves == decision.cluster_id), None)
    if lost is None or kubernetes_name(lost.node) != lost.node:
        return None
    return None if is_in_use(view, lost.node, apart_from=(lost.peer, view.me)) else lost.node


def has_lost_name(view: View, decision: Decision, durable: DurableState) -> bool:
    """Return True if a current master has this former master's node name, after a restore on a namesake."""
    masters = (view.known[peer] for peer in roles.masters(view, decision) - {view.me} if peer in view.known)
    return any(master.node == durable.node_name for master in masters)
