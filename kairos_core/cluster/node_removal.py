"""How a node leaves the cluster: it asks, a master expels it, and only then its Kubernetes ends. Pure.

    departures/<cluster id>/<who leaves>              I leave; this is my name in the cluster; my Kubernetes has ended
    farewells/<cluster id>/<who leaves>/<a master>    it is out (or why it is not yet); its Kubernetes had ended

A master expels the node, then the node's Kubernetes ends, then a master checks again: an expelled node may join anew by
itself when its Kubernetes is started again in between (by its init system, say), and would leave a dead member behind.

One ready master drains the node and deletes it, with its member of the datastore. So a member that is gone costs no
quorum, and the pods run elsewhere before the node ends. All nodes with the same view name the same master for this. Two
masters with different views do no harm: expelling a node that is out already changes nothing.

The only master of a cluster waits, since the cluster would end with it. Data of a cluster that the network has given up
stays on the disk until the operator says that this machine leaves.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import accumulate
from typing import Any

from kairos_core.cluster import roles
from kairos_core.cluster.durable_state import DurableState, Leaving
from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import Departure, RemovalStatus, View
from kairos_core.ledger import buckets
from kairos_core.model import EngineState, PeerId

MAX_LISTED = 12_000
"""Bytes of the names of Secrets in a farewell, which must fit one entry."""

MORE = "… and more: see the log of the master"

Entry = tuple[str, str, Mapping[str, Any] | None]
"""Bucket, key and value to publish; None deletes."""


@dataclass(frozen=True, slots=True)
class NodeRemoval:
    """A node that a master has to take out of the cluster."""

    cluster_id: str
    peer: PeerId
    node_name: str
    stopped: bool = False
    """Whether its Kubernetes has ended."""
    is_revoked: bool = False
    """Whether the operator has revoked it: it may register again, so its expulsion is never done."""


def request(view: View, durable: DurableState, *, stopped: bool = False) -> tuple[Entry, ...]:
    """Return the entries of a node that leaves its cluster: its departure, and the deletion of its API server's entry.

    `stopped` once its Kubernetes has ended.
    """
    if durable.runs is None:
        # A node that leaves for good says so until its last entry is gone: else it would be made a master once more.
        return () if durable.leaving else tuple(_withdrawn(view))
    place = f"{durable.runs}/{view.me}"
    said = {"node": durable.node_name or ""} | ({"stopped": True} if stopped else {})
    entries: list[Entry] = [(buckets.DEPARTURES, place, said)]
    if any((server.cluster_id, server.peer) == (durable.runs, view.me) for server in view.servers):
        entries.append((buckets.CLUSTERS, place, None))
    return tuple(entries)


def deletion_order(bucket: str) -> int:
    """Return the order in which a leaving node deletes its buckets: `peers` late, and its departure last."""
    return {buckets.PEERS: 1, buckets.DEPARTURES: 2}.get(bucket, 0)


def _withdrawn(view: View) -> Iterator[Entry]:
    for cluster_id, peer in view.departures:
        if peer == view.me:
            yield buckets.DEPARTURES, f"{cluster_id}/{peer}", None


def is_out(view: View, decision: Decision | None, durable: DurableState) -> bool:
    """Say whether nothing holds a leaving node in the cluster any more, so that its Kubernetes may end."""
    if durable.runs is None or durable.leaving is Leaving.AT_ONCE:
        return True
    if decision is None or decision.cluster_id != durable.runs:
        return bool(durable.leaving)  # the network has given the cluster up: no master is left to expel this node
    return any(farewell.is_done for farewell in _farewells(view, decision))


def is_over(view: View, decision: Decision | None, durable: DurableState) -> bool:
    """Say whether a node whose Kubernetes has ended is out of the cluster for good."""
    if durable.leaving is Leaving.AT_ONCE or decision is None or decision.cluster_id != durable.runs:
        return True
    return any(farewell.is_done and farewell.stopped for farewell in _farewells(view, decision))


def what_holds(view: View, decision: Decision | None, durable: DurableState) -> str:
    """Return why a leaving node is not out of the cluster yet: one sentence."""
    if decision is None or decision.cluster_id != durable.runs:
        return (
            f"takes no role. The Kubernetes of cluster {durable.runs}, which the network has given up, is still here. "
            "To remove it with its data: kairos leave"
        )
    if not _takers(view, decision):
        return (
            "cannot leave yet: no other master is ready that could take this node out of the cluster. Start one, or "
            "leave at once: kairos leave --force"
        )
    failures = [farewell.message for farewell in _farewells(view, decision) if farewell.message]
    return f"leaving: {failures[0]}" if failures else "leaving: a master is taking this node out of the cluster"


def _farewells(view: View, decision: Decision) -> list[RemovalStatus]:
    """Return the farewells that masters of the cluster have written for this node."""
    masters = roles.masters(view, decision) - {view.me}
    return [
        farewell
        for (cluster_id, peer, author), farewell in view.farewells.items()
        if (cluster_id, peer) == (decision.cluster_id, view.me) and author in masters
    ]


def _takers(view: View, decision: Decision) -> list[PeerId]:
    """Return the masters that can expel a node; the first one should do it."""
    leaving = {peer for cluster_id, peer in view.departures if cluster_id == decision.cluster_id}
    return sorted(
        peer
        for peer in roles.masters(view, decision) & view.alive - leaving
        if peer in view.reports and view.reports[peer].engine == EngineState.READY
    )


def expulsions(view: View, decision: Decision) -> tuple[NodeRemoval, ...]:
    """Return the nodes that this master should expel now; none if another master should do it."""
    if _takers(view, decision)[:1] != [view.me]:
        return ()
    leaving = tuple(
        NodeRemoval(cluster_id, peer, asked.node, asked.stopped)
        for (cluster_id, peer), asked in sorted(view.departures.items(), key=lambda item: item[0])
        if cluster_id == decision.cluster_id and _is_its_name(view, peer, asked.node)
        if not _is_done(view, cluster_id, peer, asked)
    )
    return (*leaving, *(NodeRemoval(decision.cluster_id, peer, name, is_revoked=True) for peer, name in _revoked(view)))


def failed_removals(view: View, decision: Decision) -> Iterator[tuple[str, str]]:
    """Yield the name of each revoked node that the responsible master has failed to remove, with the reason."""
    for master in _takers(view, decision)[:1] if view.revoked else ():
        for peer, name in _revoked(view):
            farewell = view.farewells.get((decision.cluster_id, peer, master))
            if farewell is not None and not farewell.is_done and farewell.message:
                yield name, farewell.message


def _revoked(view: View) -> list[tuple[PeerId, str]]:
    """Return the revoked machines that have a node to remove, each with the node's name."""
    in_use = {node.node.lower() for node in view.nodes.values()}  # a thief may have given the name of another node
    return [(peer, name) for peer, name in sorted(view.revoked.items()) if name and name.lower() not in in_use]


def _is_its_name(view: View, peer: PeerId, name: str) -> bool:
    """Say whether a leaving node alone has the name that it gives: so no node gets another one expelled."""
    return [other for other, node in view.nodes.items() if node.node == name] == [peer]


def _is_done(view: View, cluster_id: str, peer: PeerId, asked: Departure) -> bool:
    said = (farewell for place, farewell in view.farewells.items() if place[:2] == (cluster_id, peer))
    return any(farewell.is_done and farewell.stopped >= asked.stopped for farewell in said)


def with_secrets_of(farewell: RemovalStatus, earlier: RemovalStatus | None) -> RemovalStatus:
    """Return a farewell that keeps the Secrets of an earlier one, since the pods that used them are gone by now."""
    lists = [each.secrets for each in (farewell, earlier) if each and each.secrets is not None]
    if not lists:
        return farewell
    names = sorted(set[str]().union(*lists))
    count = sum(size <= MAX_LISTED for size in accumulate(len(name) + 3 for name in names))
    return replace(farewell, secrets=(*names[:count], MORE) if count < len(names) else tuple(names))


def forgotten(view: View, decision: Decision) -> tuple[Entry, ...]:
    """Return the deletions of this master's farewells that no node waits for any more.

    The farewell of a master stays until another master is assigned in its place, that of a revoked node for good.
    """
    awaited = {(decision.cluster_id, peer) for peer in roles.masters(view, decision)} | view.departures.keys()
    return tuple(
        (buckets.FAREWELLS, f"{cluster_id}/{peer}/{author}", None)
        for cluster_id, peer, author in view.farewells
        if author == view.me and (cluster_id, peer) not in awaited and peer not in view.revoked
    )
