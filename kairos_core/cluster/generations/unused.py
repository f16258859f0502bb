"""Decides when a cluster that nobody has used gives way to another one of the network. No I/O.

Each master examines its own cluster, and reports the result (`Use`). The masters move only if all of them have found it
unused, and the workers follow when all masters have moved. So a missing report moves nothing, and any other member can
only keep a cluster in place, by calling it used.

With an operator key, the cluster to join is always one that the administrator has signed, since its masters get control
of the machines.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from kairos_core.cluster import datastore
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.generations import fencing
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import View
from kairos_core.model import PeerId


class Use(StrEnum):
    """A member's report on a cluster."""

    USED = "used"  # final: its kubeconfig was fetched, or it has had the user's objects
    UNUSED = "unused"
    GIVEN_UP = "given-up"  # it was unused, and this master joins another cluster


Reports = Mapping[tuple[str, PeerId], Use]
"""The reports, by cluster ID and author."""


def is_known_as_used(view: View, ours: Decision, durable: DurableState, reports: Reports) -> bool:
    """Return True if anything but its objects shows that this node's cluster is in use."""
    cluster_id = ours.cluster_id
    is_reported = any(use is Use.USED for (each, _), use in reports.items() if each == cluster_id)
    is_external = datastore.is_external(view, ours)
    return is_reported or is_external or durable.used == cluster_id or _is_administered(view, ours, durable)


def _is_administered(view: View, ours: Decision, durable: DurableState) -> bool:
    """Return True if the administrator has created, changed, restored or chosen this cluster."""
    cluster_id = ours.cluster_id
    if view.mandate is not None:
        return any(each.decision.cluster_id == cluster_id for each in view.mandate.histories.orders.values())
    # A continuation with the round 0 comes from `continuation.catch_up`.
    is_changed = bool(ours.origin) or (ours.continues is not None and ours.round > 0)
    is_chosen = any(each.cluster_id == each.kept == cluster_id for each in durable.verdicts)
    return is_changed or is_chosen or any(each != cluster_id for each in durable.past)


def masters_reports(view: View, decision: Decision, reports: Reports) -> set[Use | None]:
    """Return what a cluster's masters report on it. None stands for a missing report."""
    return {reports.get((decision.cluster_id, peer)) for peer in roles.masters(view, decision)}


def cluster_to_join(view: View, ours: Decision, reports: Reports) -> Decision | None:
    """Return the cluster that replaces ours if ours is unused. It has a ready master."""
    if view.signed_rivals:
        [kept, *others] = view.signed_rivals
        is_only_signed = not others and view.chosen is None and kept.generation >= view.generation
        return kept if is_only_signed and _is_serving(view, kept) else None
    rival = fencing.stronger(view, ours, has_begun=True)
    if rival is None and view.mandate is None:
        rival = _only_used_rival(view, ours, reports)
    return rival if rival and _is_serving(view, rival) else None


def has_master_left(view: View, ours: Decision, reports: Reports) -> bool:
    """Return True if a master has found this node's cluster unused, and has moved."""
    moved = (peer for peer in roles.masters(view, ours) if view.claims.get(peer, ours).cluster_id != ours.cluster_id)
    return any(reports.get((ours.cluster_id, peer)) is Use.GIVEN_UP for peer in moved)


def has_given_way(view: View, ours: Decision, kept: Decision, reports: Reports) -> bool:
    """Return True if all masters of this node's cluster have found it unused, and have moved to `kept`."""
    have_moved = fencing.abandoned_for(view, ours) == kept.cluster_id
    return have_moved and masters_reports(view, ours, reports) == {Use.GIVEN_UP}


def _only_used_rival(view: View, ours: Decision, reports: Reports) -> Decision | None:
    """Return the other cluster if there is only one in use. It never moves, so two clusters cannot change places."""
    rivals = fencing.rivals(view, ours)
    described = (claim for _, claim in sorted(view.claims.items()) if claim.cluster_id in rivals)
    used = {each.cluster_id: each for each in described if masters_reports(view, each, reports) - {None} == {Use.USED}}
    if len(used) != 1:
        return None
    [rival] = used.values()
    kept = fencing.stronger(view, rival, has_begun=True)
    return rival if kept is None or kept.cluster_id == ours.cluster_id else None


def _is_serving(view: View, decision: Decision) -> bool:
    ready = (view.nodes.get(peer) for peer in roles.ready_masters(view, decision))
    return any(node is not None and node.serves == decision.cluster_id for node in ready)
