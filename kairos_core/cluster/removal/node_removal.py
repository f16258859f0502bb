"""Decides how a node leaves: the node asks, a master drains and removes it, and then Kubernetes stops. No I/O.

    departures/<cluster id>/<leaving node>            the request: its node name, and whether Kubernetes has stopped
    farewells/<cluster id>/<leaving node>/<master>    the removal status: done (or why not), and whether it had stopped

After Kubernetes has stopped, a master removes the node a second time. If Kubernetes restarted in between (through its
init system, for example), the node may have rejoined by itself and would leave a dead member behind.

One ready master drains the node and deletes it, with its datastore member. So pods move before the node stops, and the
quorum does not count a lost member. All nodes with the same view choose the same master. Two masters with different
views do no harm, because removal is idempotent.

A master waits while the cluster would stop without it (`master_departure`). The data of an abandoned cluster stays on
disk until the administrator tells this machine to leave.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import accumulate
from typing import Any

from kairos_core.cluster.durable_state import DurableState, Leaving
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.masters import roles
from kairos_core.cluster.removal import leave_requests
from kairos_core.cluster.view import Departure, RemovalStatus, View
from kairos_core.ledger import buckets
from kairos_core.model import EngineState, PeerId

MAX_LISTED = 12_000
"""Maximum bytes of Secret names in a removal status, which must fit into one entry."""

MORE = "… and more: see the log of the master"

Entry = tuple[str, str, Mapping[str, Any] | None]
"""Bucket, key and value to publish; None deletes."""


@dataclass(frozen=True, slots=True)
class NodeRemoval:
    """A node that a master must drain and remove from the cluster."""

    cluster_id: str
    peer: PeerId
    node_name: str
    stopped: bool = False
    """True if Kubernetes has stopped on the node."""
    is_revoked: bool = False
    """True if the node is revoked. It may register again, so its removal is repeated."""
    is_offline: bool = field(default=False, compare=False)
    """True if the machine's agent does not answer. Its kubelet may still run."""


def request(view: View, durable: DurableState, *, stopped: bool = False) -> tuple[Entry, ...]:
    """Return the ledger entries of a leaving node: its request to leave, and the deletion of its API server entry.

    `stopped` is true once Kubernetes has stopped on it.
    """
    if durable.runs is None:
        # A node that leaves permanently keeps its departure to the end, or it could be made a master again.
        return () if durable.leaving else tuple(withdrawn(view))
    place = f"{durable.runs}/{view.me}"
    value = {"node": durable.node_name or ""} | ({"stopped": True} if stopped else {})
    entries: list[Entry] = [(buckets.DEPARTURES, place, value)]
    if any((server.cluster_id, server.peer) == (durable.runs, view.me) for server in view.servers):
        entries.append((buckets.CLUSTERS, place, None))
    return tuple(entries)


def is_postponed(view: View, decision: Decision | None, durable: DurableState) -> bool:
    """Return True if a worker with the role `none` waits for a ready master before it publishes its request.

    A published request is final, because a master may have begun the removal. Until then, another role cancels it.
    """
    if decision is None or durable.runs != decision.cluster_id or durable.leaving or durable.serves:
        return False
    return (decision.cluster_id, view.me) not in view.departures and not removers(view, decision)


def deletion_order(bucket: str) -> int:
    """Return the sort key that decides in which order a leaving node deletes its ledger entries.

    The `peers` entry is deleted second to last, and the request to leave is deleted last.
    """
    return {buckets.PEERS: 1, buckets.DEPARTURES: 2}.get(bucket, 0)


def withdrawn(view: View) -> Iterator[Entry]:
    """Yield the ledger deletions that cancel this node's requests to leave."""
    for cluster_id, peer in view.departures:
        if peer == view.me:
            yield buckets.DEPARTURES, f"{cluster_id}/{peer}", None


def is_out(view: View, decision: Decision | None, durable: DurableState) -> bool:
    """Return True if a leaving node may stop Kubernetes now.

    It may if a master has removed it from the cluster, or if it does not have to wait for a master.
    """
    if durable.runs is None or durable.leaving is Leaving.AT_ONCE:
        return True
    if decision is None or decision.cluster_id != durable.runs:
        return bool(durable.leaving)  # the cluster was abandoned: no master is left to remove this node
    return any(status.is_done for status in statuses_of(view, decision, view.me))


def is_over(view: View, decision: Decision | None, durable: DurableState) -> bool:
    """Return True if this node's removal from the cluster is complete. Call this after Kubernetes has stopped."""
    if durable.leaving is Leaving.AT_ONCE or decision is None or decision.cluster_id != durable.runs:
        return True
    return any(status.is_done and status.stopped for status in statuses_of(view, decision, view.me))


def leave_status_message(view: View, decision: Decision | None, durable: DurableState, *, stopped: bool = False) -> str:
    """Explain why a leaving node has not been removed yet. `stopped` is true once Kubernetes has stopped on it."""
    if decision is None or decision.cluster_id != durable.runs:
        return (
            f"takes no role. The Kubernetes of cluster {durable.runs}, which the network has given up, is still here. "
            "To remove it with its data: kairos leave"
        )
    if not removers(view, decision):
        return (
            "cannot leave yet: no other master is ready to remove this node from the cluster. Start one, or "
            "leave without a drain, which stops its pods at once: kairos leave --force"
        )
    failures = [status.message for status in statuses_of(view, decision, view.me) if status.message]
    step = "waiting for a master's confirmation" if stopped else "a master is removing this node from the cluster"
    return f"leaving: {failures[0]}" if failures else f"leaving: {step}"


def statuses_of(view: View, decision: Decision, node: PeerId) -> list[RemovalStatus]:
    """Return the removal statuses that the cluster's masters have published for a node."""
    masters = roles.masters(view, decision) - {node}
    return [
        status
        for (cluster_id, peer, author), status in view.farewells.items()
        if (cluster_id, peer) == (decision.cluster_id, node) and author in masters
    ]


def removers(view: View, decision: Decision) -> list[PeerId]:
    """Return the masters that can remove a node from the cluster. The first in the list must do the removal."""
    leaving = {peer for cluster_id, peer in view.departures if cluster_id == decision.cluster_id}
    return sorted(
        peer
        for peer in roles.masters(view, decision) & view.alive - leaving
        if peer in view.reports and view.reports[peer].engine == EngineState.READY
    )


def offline_removals(view: View, decision: Decision) -> list[NodeRemoval]:
    """Return the offline machines that an administrator has removed, and that still have a Kubernetes node."""
    machines = (
        each for peer, each in sorted(leave_requests.requested(view, decision).items()) if peer not in view.alive
    )
    return [
        NodeRemoval(decision.cluster_id, each.peer, each.node, is_offline=True)
        for each in machines
        if each.node and not any(status.is_done for status in statuses_of(view, decision, each.peer))
        if leave_requests.deletable_name(view, each)
    ]


def nodes_to_remove(view: View, decision: Decision) -> tuple[NodeRemoval, ...]:
    """Return the nodes that this master must remove now; none if another master is responsible."""
    is_responsible = view.leave_requests and removers(view, decision)[:1] == [view.me]
    offline = offline_removals(view, decision) if is_responsible else []
    if removers(view, decision)[:1] != [view.me]:
        return tuple(offline)
    leaving = tuple(
        NodeRemoval(cluster_id, peer, asked.node, asked.stopped)
        for (cluster_id, peer), asked in sorted(view.departures.items(), key=lambda item: item[0])
        if cluster_id == decision.cluster_id and _is_its_name(view, peer, asked.node)
        if not _is_done(view, decision, peer, asked)
    )
    revoked = (NodeRemoval(decision.cluster_id, peer, name, is_revoked=True) for peer, name in _revoked(view))
    return (*leaving, *offline, *revoked)


def failed_offline_removals(view: View, decision: Decision) -> Iterator[tuple[str, str]]:
    """Yield the node name of each removed offline machine that a master has failed to delete, with the reason."""
    for each in offline_removals(view, decision):
        yield from [(each.node_name, s.message) for s in statuses_of(view, decision, each.peer) if s.message][:1]


def failed_removals(view: View, decision: Decision) -> Iterator[tuple[str, str]]:
    """Yield the name of each revoked node that the responsible master has failed to remove, with the reason."""
    for master in removers(view, decision)[:1] if view.revoked else ():
        for peer, name in _revoked(view):
            status = view.farewells.get((decision.cluster_id, peer, master))
            if status is not None and not status.is_done and status.message:
                yield name, status.message


def _revoked(view: View) -> list[tuple[PeerId, str]]:
    """Return the revoked machines whose Kubernetes node must be removed, each with its node name."""
    in_use = {node.node.lower() for node in view.known.values()}  # an attacker may have claimed another node's name
    return [(peer, name) for peer, name in sorted(view.revoked.items()) if name and name.lower() not in in_use]


def _is_its_name(view: View, peer: PeerId, name: str) -> bool:
    """Return True if no other node has the name in a leave request. This prevents the removal of the wrong node."""
    return [other for other, node in view.known.items() if node.node.lower() == name.lower()] == [peer]


def _is_done(view: View, decision: Decision, peer: PeerId, asked: Departure) -> bool:
    """Return True if a leaving node has its confirmation. That of a master that has left since no longer counts."""
    return any(status.is_done and status.stopped >= asked.stopped for status in statuses_of(view, decision, peer))


def with_secrets_of(farewell: RemovalStatus, earlier: RemovalStatus | None) -> RemovalStatus:
    """Return a node's removal status, with the Secrets from its earlier status added.

    These are the Secrets that the node could read. They cannot be listed again, because its pods are gone.
    """
    lists = [each.secrets for each in (farewell, earlier) if each and each.secrets is not None]
    if not lists:
        return farewell
    names = sorted(set[str]().union(*lists))
    count = sum(size <= MAX_LISTED for size in accumulate(len(name) + 3 for name in names))
    return replace(farewell, secrets=(*names[:count], MORE) if count < len(names) else tuple(names))


def forgotten(view: View, decision: Decision) -> tuple[Entry, ...]:
    """Return ledger deletions for this master's obsolete reports on node removals.

    The status of a removed master stays until its replacement is assigned; that of a revoked node stays permanently.
    The status of a machine that an administrator has removed stays while its node name is known.
    """
    removed = {peer for peer, machine in leave_requests.requested(view, decision).items() if machine.node}
    awaited = {(decision.cluster_id, peer) for peer in roles.masters(view, decision)} | view.departures.keys()
    return tuple(
        (buckets.FAREWELLS, f"{cluster_id}/{peer}/{author}", None)
        for cluster_id, peer, author in view.farewells
        if author == view.me and (cluster_id, peer) not in awaited and peer not in view.revoked and peer not in removed
    )
