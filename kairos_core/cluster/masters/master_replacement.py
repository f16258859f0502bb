"""Replaces a permanently lost master: removes it from the cluster, then makes another node a master. No I/O.

The order matters, because etcd accepts no new member while an old one is unreachable ("unhealthy cluster":
etcd-io/etcd, server/etcdserver/server.go, mayAddMember). More than half of the masters must be ready: otherwise no
member can be removed, and a master that sees no other may itself be the lost one.

A master is removed only when a replacement is available; until then it keeps its role if it returns. Afterwards it
becomes a worker. Its old server may have rejoined etcd by itself on its return, so the server is stopped first, then a
master verifies its removal, and only then does it start as a worker.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from kairos_core.cluster import datastore
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.masters import roles
from kairos_core.cluster.removal.node_removal import Entry, NodeRemoval
from kairos_core.cluster.view import View
from kairos_core.ledger import buckets
from kairos_core.model import EngineState, PeerId

MAX_REMOVED = 16
"""Maximum removed masters that an assignment lists, besides the first master. A master that returns is recognised only
while it is listed; each costs 32 bytes in every master's entry."""

MAINTENANCE = 3600.0
"""Additional seconds for a master that has announced maintenance, such as a reboot during a rollout."""


def delay(view: View, master: PeerId, replace_after: float) -> float:
    """Return the seconds for which a master may be unreachable before it is replaced."""
    node = view.nodes.get(master)
    return replace_after + (MAINTENANCE if node and node.maintenance else 0)


def renewed(view: View, decision: Decision) -> roles.Assignment:
    """Return the updated list of HA masters, in which other nodes replace the recently removed masters."""
    last = roles.assigned(view, decision)
    out = _removed_masters(view, decision)
    ha = roles.assignment(view, decision, out, _awaited(view, decision, out))
    others = [peer for peer in (*last.expelled, *sorted(out)) if peer != decision.init and peer not in ha]
    first = [decision.init] if decision.init in {*last.expelled, *out} else []
    expelled = (*first, *dict.fromkeys(others[-MAX_REMOVED:]))
    return last if (ha, expelled) == (last.ha, last.expelled) else roles.Assignment(ha, last.epoch + 1, expelled)


def _removed_masters(view: View, decision: Decision) -> frozenset[PeerId]:
    """Return all masters that were removed permanently, even if the list of HA masters is not updated yet."""
    members = roles.masters(view, decision)
    return roles.assigned(view, decision).replaced | (_reported_removed(view, decision, members) & members)


def _awaited(view: View, decision: Decision, out: Collection[PeerId]) -> frozenset[PeerId]:
    """Return the nodes that cannot become masters yet, because a current master still reports them as removed."""
    return _reported_removed(view, decision, roles.masters(view, decision) - set(out))


def _reported_removed(view: View, decision: Decision, authors: Collection[PeerId]) -> frozenset[PeerId]:
    """Return the nodes that these masters report as removed."""
    return frozenset(
        peer
        for (cluster_id, peer, author), status in view.farewells.items()
        if cluster_id == decision.cluster_id and status.is_done and author in authors
    )


def missing(view: View, decision: Decision) -> set[PeerId]:
    """Return the masters that are unreachable, or that returned after a failed removal and are not ready.

    The removal may have deleted such a master's etcd member before it failed; then it must be replaced.
    """
    members = roles.masters(view, decision)
    partly_removed = {
        peer
        for (cluster_id, peer, author), status in view.farewells.items()
        if cluster_id == decision.cluster_id and not status.is_done and {peer, author} <= members
        if peer in view.reports and view.reports[peer].engine in (EngineState.STARTING, EngineState.FAILED)
    }
    return (members - view.alive) | partly_removed


def master_to_remove(view: View, decision: Decision, lost: Collection[PeerId], *, has_etcd: bool) -> NodeRemoval | None:
    """Return the lost master to remove now, if that is possible and a replacement is available.

    `lost` are the masters that have been unreachable for a long time; a first master that lost its disk also counts.
    `has_etcd`: the masters are the members of the cluster's datastore.
    """
    if has_etcd and not has_majority(view, decision):
        return None
    for peer in sorted(roles.masters(view, decision)):
        is_lost = peer in lost or roles.is_without_disk(view, decision, peer)
        name = _name_of(view, peer)
        if is_lost and name and has_successor(view, decision, peer):
            return NodeRemoval(decision.cluster_id, peer, name)
    return None


def has_successor(view: View, decision: Decision, master: PeerId) -> bool:
    """Return True if an online machine would take the position of a master, once that is removed."""
    without = _removed_masters(view, decision) | {master}
    after = roles.assignment(view, decision, without, _awaited(view, decision, without))
    return not set(after) <= set(roles.ha_masters(view, decision))


def is_replaced(view: View, decision: Decision, durable: DurableState) -> bool:
    """Return True if this master was replaced, but its control plane is still on its disk."""
    return durable.served == decision.cluster_id and view.me in roles.assigned(view, decision).replaced


def last_request(view: View, durable: DurableState) -> Entry:
    """Return the ledger entry in which a replaced and stopped master repeats its request to leave the cluster."""
    reported: dict[str, Any] = {"node": durable.node_name or "", "stopped": True, "stays": True}
    return buckets.DEPARTURES, f"{durable.runs}/{view.me}", reported


def withdrawn(view: View, decision: Decision) -> tuple[Entry, ...]:
    """Return the ledger deletions that cancel a replaced master's requests to leave, once it has become a worker."""
    asked = (place for place, departure in view.departures.items() if place[1] == view.me and departure.stays)
    entries = [(buckets.DEPARTURES, f"{cluster_id}/{peer}", None) for cluster_id, peer in asked]
    if view.me not in roles.masters(view, decision):
        reported = (place for place in view.farewells if place[2] == view.me)
        entries += [(buckets.FAREWELLS, f"{cluster_id}/{peer}/{author}", None) for cluster_id, peer, author in reported]
    return tuple(entries)


def can_remove_lost(view: View, decision: Decision) -> bool:
    """Return True if the other masters can remove a lost one, so that the cluster needs no restore."""
    if datastore.is_external(view, decision):
        return not view.alive.isdisjoint(roles.masters(view, decision))
    return has_majority(view, decision)


def has_majority(view: View, decision: Decision) -> bool:
    """Return True if more than half of the masters are alive and ready."""
    members = roles.masters(view, decision)
    ready = [p for p in members & view.alive & view.reports.keys() if view.reports[p].engine == EngineState.READY]
    return 2 * len(ready) > len(members)


def _name_of(view: View, peer: PeerId) -> str:
    """Return a node's Kubernetes name, or "" if the name is unknown or another node has the same name."""
    node = view.known.get(peer)
    name = (node.node or node.name) if node else ""
    owners = [other for other, each in view.known.items() if name.lower() == (each.node or each.name).lower()]
    return name if owners == [peer] else ""
