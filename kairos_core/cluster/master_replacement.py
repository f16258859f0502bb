"""Replaces a master that is lost for good: it is expelled from the cluster first, then another one joins. Pure.

The order matters, since etcd takes no new member while an old one is silent ("unhealthy cluster": etcd-io/etcd,
server/etcdserver/server.go, mayAddMember): the new master would wait for ever. And more than half of the masters must
be ready: without them no master can be expelled, and a master that sees no other is perhaps itself the lost one.

No master is expelled before there is another node for its place; until then a master that returns keeps its role.
Afterwards it becomes a worker. Its old server may have joined etcd anew by itself as soon as it was back. So the server
is stopped first, then a master checks that it is out, and only then an agent starts in its place.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from kairos_core.cluster import roles
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.node_removal import Entry, NodeRemoval
from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import View
from kairos_core.ledger import buckets
from kairos_core.model import EngineState, PeerId

MAX_EXPELLED = 16
"""Expelled masters that an assignment names, beside the first one. Raising it recognises a master that returns after
more others were replaced; each costs 32 bytes in the entry of every master."""


def renewed(view: View, decision: Decision) -> roles.Assignment:
    """Return the assignment that should hold now, with replacements for masters expelled since the last one."""
    last, out = roles.assigned(view, decision), _out_by_now(view, decision)
    ha = roles.assignment(view, decision, out, _awaited(view, decision, out))
    others = [peer for peer in (*last.expelled, *sorted(out)) if peer != decision.init and peer not in ha]
    first = [decision.init] if decision.init in {*last.expelled, *out} else []
    expelled = (*first, *dict.fromkeys(others[-MAX_EXPELLED:]))
    return last if (ha, expelled) == (last.ha, last.expelled) else roles.Assignment(ha, last.epoch + 1, expelled)


def _out_by_now(view: View, decision: Decision) -> frozenset[PeerId]:
    """Return the masters that were expelled for good, before the last assignment or since."""
    members = roles.masters(view, decision)
    return roles.assigned(view, decision).replaced | (_taken_out(view, decision, members) & members)


def _awaited(view: View, decision: Decision, out: Collection[PeerId]) -> frozenset[PeerId]:
    """Return the nodes that cannot be made masters yet: the farewell for them stands, and its author is away."""
    return _taken_out(view, decision, roles.masters(view, decision) - set(out))


def _taken_out(view: View, decision: Decision, authors: Collection[PeerId]) -> frozenset[PeerId]:
    """Return the nodes that these masters report as expelled."""
    return frozenset(
        peer
        for (cluster_id, peer, author), farewell in view.farewells.items()
        if cluster_id == decision.cluster_id and farewell.is_done and author in authors
    )


def missing(view: View, decision: Decision) -> set[PeerId]:
    """Return the masters that are silent, or that have returned during a failed expulsion and do not get ready.

    The expulsion may have taken such a master out of etcd before it failed: then only its replacement helps.
    """
    members = roles.masters(view, decision)
    half_out = {
        peer
        for (cluster_id, peer, author), farewell in view.farewells.items()
        if cluster_id == decision.cluster_id and not farewell.is_done and {peer, author} <= members
        if peer in view.reports and view.reports[peer].engine in (EngineState.STARTING, EngineState.FAILED)
    }
    return (members - view.alive) | half_out


def expulsion(view: View, decision: Decision, lost: Collection[PeerId], *, has_etcd: bool) -> NodeRemoval | None:
    """Return the lost master that a ready one has to expel now, if that is possible and a replacement is there.

    `lost` are the masters that were silent for long; the first master without its disk counts as one. `has_etcd`: the
    masters are the members of the cluster's datastore.
    """
    if has_etcd and not has_majority(view, decision):
        return None
    before, out = set(roles.ha_masters(view, decision)), _out_by_now(view, decision)
    for peer in sorted(roles.masters(view, decision)):
        is_lost = peer in lost or roles.is_without_disk(view, decision, peer)
        name = _name_of(view, peer)
        without = out | {peer}
        successors = set(roles.assignment(view, decision, without, _awaited(view, decision, without))) - before
        if is_lost and name and successors:
            return NodeRemoval(decision.cluster_id, peer, name)
    return None


def is_replaced(view: View, decision: Decision, durable: DurableState) -> bool:
    """Say whether another master has taken the place of this one, whose control plane is still on its disk."""
    return durable.served == decision.cluster_id and view.me in roles.assigned(view, decision).replaced


def last_request(view: View, durable: DurableState) -> Entry:
    """Return the departure of a replaced master whose server has ended: a request to expel its remains."""
    said: dict[str, Any] = {"node": durable.node_name or "", "stopped": True, "stays": True}
    return buckets.DEPARTURES, f"{durable.runs}/{view.me}", said


def withdrawn(view: View, decision: Decision) -> tuple[Entry, ...]:
    """Return the deletions of a replaced master's departures, now that it is a worker."""
    asked = (place for place, departure in view.departures.items() if place[1] == view.me and departure.stays)
    entries = [(buckets.DEPARTURES, f"{cluster_id}/{peer}", None) for cluster_id, peer in asked]
    if view.me not in roles.masters(view, decision):
        said = (place for place in view.farewells if place[2] == view.me)
        entries += [(buckets.FAREWELLS, f"{cluster_id}/{peer}/{author}", None) for cluster_id, peer, author in said]
    return tuple(entries)


def has_majority(view: View, decision: Decision) -> bool:
    """Say whether more than half of the masters are here and ready."""
    members = roles.masters(view, decision)
    ready = [p for p in members & view.alive & view.reports.keys() if view.reports[p].engine == EngineState.READY]
    return 2 * len(ready) > len(members)


def _name_of(view: View, peer: PeerId) -> str:
    """Return the Kubernetes name of a node; "" where it is unknown, or another node has it too."""
    node = view.nodes.get(peer)
    name = (node.node or node.name) if node else ""
    twins = [other for other, each in view.nodes.items() if name in (each.node, each.node or each.name)]
    return name if twins == [peer] else ""
