"""Explains why a master cannot be given up. `cluster.master_departure` decides that. No I/O."""

from __future__ import annotations

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.generations import first_start
from kairos_core.cluster.masters import master_departure, master_replacement, roles
from kairos_core.cluster.masters.master_departure import Obstacle
from kairos_core.health.situation import Situation
from kairos_core.model import PeerId


def why_needed(it: Situation, peer: PeerId, *, has_etcd: bool, at_once: bool = False) -> str:
    """Return why the cluster would stop without a machine, and what to do first; "" if it would keep running.

    With `at_once`, the machine stops while it is still a member of etcd.
    """
    view = it.view
    decision = it.decision
    if decision is None:
        return ""
    obstacle = master_departure.obstacle(view, decision, peer, has_etcd=has_etcd, at_once=at_once)
    if obstacle is None:
        return ""
    if it.was_never_ready:
        return first_start.refusal(it.name_of(decision.init))
    return _explain(it, decision, peer, obstacle, has_etcd=has_etcd)


def _explain(it: Situation, decision: Decision, peer: PeerId, obstacle: Obstacle, *, has_etcd: bool) -> str:
    view = it.view
    name = it.name_of(peer)
    if obstacle is Obstacle.ONLY_MASTER:
        advice = (
            "First move the control plane: kairos cluster move-master NODE"
            if peer in view.alive
            else "Start it. If it is lost, restore a backup on another machine, without later changes: kairos restore"
        )
        return f"{name} is the only master, so its removal would end the cluster. {advice}"
    if obstacle is Obstacle.OTHERS_LEAVE:
        return f"the master {name} cannot be removed, because all other masters are leaving. See: kairos status"
    if not master_departure.obstacle(view, decision, peer, has_etcd=has_etcd):  # an orderly removal works
        return f"etcd would have no quorum if the master {name} stopped now. First remove it: kairos node remove {name}"
    problem = "etcd would have no quorum" if obstacle is Obstacle.NO_QUORUM else "no other master is ready"
    unready = it.names_of(it.masters - {peer, *roles.ready_masters(view, decision)} or {peer})
    advice = "remove the lost master first"
    if not master_replacement.can_remove_lost(view, decision):
        advice = "restore the cluster, which can lose recent changes: kairos restore"
    return (
        f"the master {name} cannot be removed, because {problem}. Not ready: {unready}. Wait until all masters are "
        f"ready. If a master is permanently lost, {advice}"
    )
