"""Checks that a cluster is lost, before a new generation abandons it. No I/O."""

from __future__ import annotations

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.masters import forgotten_masters
from kairos_core.cluster.masters.roles import ready_masters
from kairos_core.cluster.view import View
from kairos_core.errors import ControlError


def check_is_lost(view: View, decision: Decision | None) -> None:
    """Raise ControlError unless a cluster was elected and has no ready master."""
    if decision is None:
        raise ControlError(
            f"the master election of cluster generation {view.generation} has not finished, so there is no cluster to "
            "replace. To see why, run: kairos doctor. If the election can never finish, abandon it with --force"
        )
    if forgotten_masters.are_forgotten(view, decision):
        repair = forgotten_masters.advice(forgotten_masters.unverified(view, decision)[0])
        raise ControlError(f"{repair}. To abandon the cluster with all its objects instead, use --force")
    ready = ready_masters(view, decision)
    if ready:
        names = ", ".join(view.nodes[peer].name or peer.short for peer in ready if peer in view.nodes)
        raise ControlError(
            f"the cluster {decision.cluster_id} is running on {names}. A new generation would abandon everything "
            "in it. If that is what you want, use --force" + ("" if view.mandate else " on a master")
        )
