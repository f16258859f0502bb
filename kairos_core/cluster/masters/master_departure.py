"""Decides whether the cluster can do without a master, and when a master may begin to leave. No I/O.

Every command and route that gives up a master asks `obstacle`. The master asks again before it publishes its request to
leave (`node_removal`), because its role may come from its configuration, or from two commands at once. Until then it
remains a master in every respect, so `kairos role set NODE auto` has nothing to undo.
"""

from __future__ import annotations

from dataclasses import replace
from enum import Enum, auto

from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.generations import continuation
from kairos_core.cluster.masters import master_replacement, roles
from kairos_core.cluster.removal import node_removal
from kairos_core.cluster.view import Report, View
from kairos_core.model import EngineState, PeerId, Role


class Obstacle(Enum):
    """Why the cluster cannot do without a master."""

    ONLY_MASTER = auto()
    OTHERS_LEAVE = auto()
    NO_READY_MASTER = auto()
    NO_QUORUM = auto()


def obstacle(view: View, decision: Decision, peer: PeerId, *, has_etcd: bool, at_once: bool = False) -> Obstacle | None:
    """Return why the cluster would stop without this machine, or None if it would keep running.

    With `at_once`, the machine stops while it is still a member of etcd.
    """
    masters = roles.masters(view, decision)
    if peer not in masters:
        return None
    if masters == {peer}:
        return Obstacle.ONLY_MASTER
    leaving = _leaving_members(view, decision) - {peer}
    staying = masters - leaving - {peer}
    if not staying:
        return Obstacle.OTHERS_LEAVE
    ready = staying.intersection(roles.ready_masters(view, decision))
    if at_once:  # the others may finish leaving at any moment
        ready = {each for each in ready if not is_asked_to_leave(view, decision, each)}
    if not has_etcd:
        return None if ready else Obstacle.NO_READY_MASTER
    if at_once:
        return None if 2 * len(ready) > len(staying | {peer}) else Obstacle.NO_QUORUM
    voters = ready | leaving
    if peer in view.alive:
        voters.add(peer)
    # etcd needs a majority to delete the member, and a majority of the remaining members afterwards.
    can_delete = 2 * len(voters) > len(masters | leaving)
    keeps_quorum = 2 * len(ready) > len(staying)
    return None if can_delete and keeps_quorum else Obstacle.NO_QUORUM


def _leaving_members(view: View, decision: Decision) -> set[PeerId]:
    """Return the running members of etcd that are about to leave. The list of masters may already omit them."""
    unlisted = {peer for _, peer in view.departures if has_control_plane(view, decision, peer)}
    return {
        peer
        for peer in (roles.masters(view, decision) | unlisted) & view.alive
        if is_asked_to_leave(view, decision, peer) and not _is_removed(view, decision, peer)
        if view.reports.get(peer, Report()).engine == EngineState.READY
    }


def _is_removed(view: View, decision: Decision, peer: PeerId) -> bool:
    return any(status.is_done for status in node_removal.statuses_of(view, decision, peer))


def has_control_plane(view: View, decision: Decision, peer: PeerId) -> bool:
    """Return True if a machine reports that it has started as a master of this cluster."""
    return peer in view.nodes and view.nodes[peer].serves == decision.cluster_id


def is_first_master(view: View, decision: Decision, peer: PeerId) -> bool:
    """Return True if a machine has created or restored the cluster, and has not been removed since."""
    return peer == decision.init and peer not in roles.assigned(view, decision).expelled


def is_asked_to_leave(view: View, decision: Decision, master: PeerId) -> bool:
    """Return True if a master is leaving, or if its role is set to `none` or `worker`."""
    return view.wish_of(master) is Role.NONE or _is_set_to_worker(view, decision, master)


def _is_set_to_worker(view: View, decision: Decision, master: PeerId) -> bool:
    # The first master ignores that role: a restore may have chosen a machine that had it.
    return view.overrides.get(master) is Role.WORKER and not is_first_master(view, decision, master)


def is_demoted(view: View, decision: Decision | None, durable: DurableState) -> bool:
    """Return True if this machine is a member of the control plane, and must leave it to become a worker."""
    if decision is None or durable.served != decision.cluster_id or not _is_set_to_worker(view, decision, view.me):
        return False
    return not (continuation.is_outdated(decision, durable) or master_replacement.is_replaced(view, decision, durable))


def reason_to_stay(view: View, decision: Decision, *, has_etcd: bool) -> Obstacle | None:
    """Return why this master must keep running although it is asked to leave, or None if it may leave."""
    if _is_removed(view, decision, view.me):
        return None
    if (decision.cluster_id, view.me) not in view.departures:
        return obstacle(without_pending_roles(view, decision), decision, view.me, has_etcd=has_etcd)
    return Obstacle.OTHERS_LEAVE if _last_to_leave(view, decision) == view.me else None


def _last_to_leave(view: View, decision: Decision) -> PeerId | None:
    """Return the master that must withdraw its request because all have asked to leave, so that none removes any."""
    masters = roles.masters(view, decision)
    if any((decision.cluster_id, peer) not in view.departures for peer in masters):
        return None
    running = (peer for peer in masters if not view.departures[decision.cluster_id, peer].stopped)
    intact = (peer for peer in running if not _is_removed(view, decision, peer))
    # The first master comes last, because it is still listed while another master removes it.
    return min(intact, key=lambda peer: (peer == decision.init, peer), default=None)


def pending(view: View, decision: Decision) -> set[PeerId]:
    """Return the masters that have the role `none` or `worker`, and have not begun to leave."""
    return {
        peer
        for peer in roles.masters(view, decision)
        if is_asked_to_leave(view, decision, peer) and has_control_plane(view, decision, peer)
        if (decision.cluster_id, peer) not in view.departures
    }


def without_pending_roles(view: View, decision: Decision) -> View:
    """Return the cluster state in which each master counts as one until it has begun to leave."""
    masters = pending(view, decision)
    return as_staying(view, masters) if masters else view


def without_silent(view: View, silent: frozenset[PeerId]) -> View:
    """Return the cluster state in which the masters that have just failed to answer are offline."""
    return replace(view, alive=view.alive - silent) if silent else view


def as_staying(view: View, masters: set[PeerId]) -> View:
    """Return the cluster state as if nobody had asked these masters to leave."""
    return replace(
        view,
        nodes={peer: replace(node, wish=None) if peer in masters else node for peer, node in view.nodes.items()},
        overrides={peer: role for peer, role in view.overrides.items() if peer not in masters},
        departures={place: each for place, each in view.departures.items() if place[1] not in masters},
    )
