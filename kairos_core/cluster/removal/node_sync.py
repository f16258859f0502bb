"""Decides which Kubernetes Nodes should exist, given the members, the administrator's orders and the Nodes. No I/O.

A name does not say whose Node it is: a backup may be older than a removal or a replacement, or come from machines that
are all lost. So the cluster itself stores a `Record` of each Node's machine, and a restore brings back both together.
A Node is deleted only if its machine is known to be gone. That spares offline machines, and Nodes joined by hand.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from functools import cached_property
from math import inf
from typing import Any

from kairos_core.cluster import datastore
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.masters import roles
from kairos_core.cluster.removal import leave_requests, node_removal, succession
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.model import EngineState, PeerId, Role

CONTROL_PLANE = "node-role.kubernetes.io/control-plane"

KEEP = "node-restriction.kubernetes.io/kairos-keep"
"""The label of a Node that may join without Kairos after a revocation. The plugin NodeRestriction guards it."""

_MASTER_LABELS = (CONTROL_PLANE, "node-role.kubernetes.io/master")
_CORDONED_BY = "kairos.io/cordoned-by-"
_AUTOMATIC = (
    *("kubernetes.io/", "beta.kubernetes.io/", "node.kubernetes.io/", "node.cloudprovider.kubernetes.io/"),
    *(*_MASTER_LABELS, "node-role.kubernetes.io/etcd"),
    *("node.k0sproject.io/", "kairos.io/lost", _CORDONED_BY),
)
"""Prefixes of the labels and taints that describe a machine's hardware, role or state, and so are not passed on."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A Kubernetes Node. `uid` differs for each Node of one name. `is_silent`: its kubelet has stopped reporting."""

    name: str
    uid: str = ""
    created: float = 0.0  # unix seconds
    labels: Mapping[str, str] = field(default_factory=dict)
    taints: Sequence[Mapping[str, str]] = ()
    addresses: frozenset[str] = frozenset()
    is_silent: bool = False
    is_cordoned: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """The machine that a Node belongs to; None if it was joined by hand. `cluster` is the cluster's ID at that time.

    A removal first saves the Node's labels, taints and cordon here, for the next Node of that machine or its successor.
    The cordon that the removal then sets does not count for `was_cordoned`.
    """

    uid: str
    machine: PeerId | None
    cluster: str = ""
    is_saved: bool = False
    labels: Mapping[str, str] = field(default_factory=dict)
    taints: Sequence[Mapping[str, str]] = ()
    was_cordoned: bool = False


class Action(Enum):
    """The actions of a master on a Node."""

    KEEP = auto()
    WAIT = auto()  # look again soon: a restored Node stays Ready for a while even if its machine is gone
    DELETE = auto()
    DELETE_UNKNOWN = auto()  # only if two checks agree, because a member may appear after its Node


@dataclass(frozen=True, slots=True)
class Verdict:
    """The decision about one Node. The record is stored before a deletion, and after the merge patch `patch`."""

    action: Action
    record: Record | None
    patch: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, kw_only=True)
class Machines:
    """A master's knowledge of the machines. Without a `decision`, roles are set by hand."""

    view: View
    decision: Decision | None
    left: Collection[PeerId] = ()  # have run `kairos leave`
    is_just_restored: bool = False  # no master has checked all Nodes since the last restore
    unknown_since: float | None = None  # Nodes of no member that are created from then on may use a stolen token
    unknown_until: float = inf  # a Node from after that time shows that this clock is behind, so ages mean nothing
    node_names: Collection[str] = ()  # of all Nodes

    @cached_property
    def cluster(self) -> str:
        return self.decision.cluster_id if self.decision else ""

    @cached_property
    def masters(self) -> set[PeerId]:
        return roles.masters(self.view, self.decision) if self.decision else set()

    @cached_property
    def by_name(self) -> dict[str, NodeEntry]:
        """The members by node name. Of two with one name, a master is preferred, and then one that is online."""
        ranked = sorted(self.view.nodes.values(), key=lambda m: (m.peer in self.masters, m.peer in self.view.alive))
        return {machine.node.lower(): machine for machine in ranked if machine.node}

    @cached_property
    def namesakes(self) -> dict[str, list[NodeEntry]]:
        """The members that report each node name. Any member can report any name."""
        found: dict[str, list[NodeEntry]] = {}
        for machine in self.view.nodes.values():
            if machine.node:
                found.setdefault(machine.node.lower(), []).append(machine)
        return found

    def member_for(self, node: Node, record: Record | None) -> NodeEntry | None:
        """Return the most credible member that reports a Node's name. Its online machine yields only to a master."""
        recorded = record.machine if record and record.uid == node.uid else None

        def rank(machine: NodeEntry) -> tuple[bool, ...]:
            is_alive = machine.peer in self.view.alive
            is_recorded = is_alive and machine.peer == recorded
            return machine.peer in self.masters, is_recorded, is_alive, self.has_address(machine, node)

        return max(self.namesakes.get(node.name, ()), key=rank, default=None)

    def has_address(self, machine: NodeEntry, node: Node) -> bool:
        return not node.addresses.isdisjoint(self.addresses(machine))

    @cached_property
    def removed(self) -> dict[PeerId, NodeEntry]:
        """The offline machines that an administrator has removed, except those whose first removal is in progress."""
        view = self.view
        decision = self.decision
        requested = leave_requests.requested(view, decision) if decision else {}
        pending = {each.peer for each in node_removal.offline_removals(view, decision)} if decision else set()
        return {peer: each for peer, each in requested.items() if peer not in view.alive and peer not in pending}

    def addresses(self, machine: NodeEntry) -> set[str]:
        lan = (address.rpartition(":")[0].strip("[]") for address in machine.addresses)
        return {self.view.reports.get(machine.peer, Report()).address, *lan}

    def is_ready(self, peer: PeerId) -> bool:
        return peer in self.view.alive and self.view.reports.get(peer, Report()).engine == EngineState.READY

    def is_staying(self, peer: PeerId) -> bool:
        is_leaving = peer in self.view.leave_requests or (self.cluster, peer) in self.view.departures
        return peer in self.view.alive and not is_leaving


def is_in_step(it: Machines, node: Node, record: Record | None) -> bool:
    """Return True if `decide` would change nothing. This needs only the Node's metadata, which is cheap to list."""
    member = it.member_for(node, record)
    if it.is_just_restored or member is None:
        return False
    return record == _record(it, node, member) and not _has_stale_role(it, node, member)


def decide(it: Machines, node: Node, record: Record | None, *, is_settled: bool) -> Verdict:
    """Decide about one Node. `is_settled`: it was seen with its member for so long that Ready proves a kubelet."""
    if it.is_just_restored and node.is_cordoned and record and record.machine in it.view.revoked:
        record = replace(record, is_saved=True)  # a revocation cordons at once, and saves nothing
    verdict = _decide_owner(it, node, record, is_settled=is_settled)
    member = it.member_for(node, record)
    if verdict.action is Action.DELETE or verdict.patch or member is None:
        return verdict
    if verdict.record == _record(it, node, member) and _has_stale_role(it, node, member):
        return replace(verdict, patch={"metadata": {"labels": dict.fromkeys(_MASTER_LABELS)}})
    if record is None or not has_stale_cordon(it, node, record):
        return verdict
    # The machine has joined again since the backup. Its pods need not wait until the Node is proved to be its own.
    if verdict.record == record:
        if node.is_silent or not it.is_ready(member.peer):
            return verdict
        # Without the saved fields, a later cordon counts as the user's.
        verdict = replace(verdict, record=Record(uid=node.uid, machine=record.machine, cluster=record.cluster))
    return replace(verdict, patch={"spec": {"unschedulable": None}})


def expired_machines(it: Machines, nodes: Iterable[Node], records: Mapping[str, Record | None]) -> dict[PeerId, str]:
    """Return the machines that have a Node, but whose ledger entries have expired, each with the name of its Node."""
    expired = {}
    for node in nodes:
        record = records.get(node.name)
        if record is None or record.machine is None or record.uid != node.uid or node.name in it.by_name:
            continue
        if record.machine not in it.view.nodes and not _is_gone(it, record):
            expired[record.machine] = node.name
    return expired


def has_stale_cordon(it: Machines, node: Node, record: Record | None) -> bool:
    """Return True if a removal has cordoned a Node, and no master will continue that removal."""
    if record is None or record.uid != node.uid or not node.is_cordoned:
        return False
    if not record.is_saved or record.was_cordoned:
        return False
    view = it.view
    member = it.member_for(node, record)
    if member is None:
        return not any(record.machine in each for each in (view.nodes, view.leave_requests, view.revoked))
    is_other_online = record.machine != member.peer and record.machine in view.alive
    return it.is_staying(member.peer) and not is_other_online


def _has_stale_role(it: Machines, node: Node, member: NodeEntry) -> bool:
    """Return True if a worker's Node has the labels of a master.

    A former master that returns can serve an external database, and register its Node, before it learns its new role.
    """
    if CONTROL_PLANE not in node.labels or it.decision is None or member.peer in it.masters:
        return False
    is_worker = it.is_ready(member.peer) and it.view.reports[member.peer].role == Role.WORKER
    return is_worker and datastore.is_external(it.view, it.decision)


def _decide_owner(it: Machines, node: Node, record: Record | None, *, is_settled: bool) -> Verdict:
    member = it.member_for(node, record)
    own = record if record and record.uid == node.uid else None
    if it.is_just_restored and CONTROL_PLANE in node.labels and not _is_of_master(it, node):
        return _delete(node, own or Record(uid=node.uid, machine=member.peer if member else None))
    if own is None:
        return _decide_unrecorded(it, node, record, is_settled=is_settled)
    if member is None:
        is_stale = _is_gone(it, own) and CONTROL_PLANE not in node.labels  # a master has an etcd member too
        return _delete(node, own) if is_stale else Verdict(Action.KEEP, own)
    if own.machine == member.peer or (member.peer in it.masters and CONTROL_PLANE in node.labels):
        return _assign(it, node, own, member)
    return _decide_contested(it, node, own, member, is_settled=is_settled)


def _decide_contested(it: Machines, node: Node, record: Record, member: NodeEntry, *, is_settled: bool) -> Verdict:
    """Decide about a Node whose name another machine has now. k3s refuses that machine until the Node is deleted."""
    if node.is_silent:
        is_stale = _is_gone(it, record) or record.machine in it.view.revoked
        return _delete(node, record) if is_stale and CONTROL_PLANE not in node.labels else Verdict(Action.KEEP, record)
    if record.machine and not _is_gone(it, record) and not it.has_address(member, node):
        return Verdict(Action.KEEP, record)  # the kubelet runs on while its agent is stopped
    if not is_settled:
        return Verdict(Action.WAIT, record)
    return _assign(it, node, record, member) if it.is_ready(member.peer) else Verdict(Action.KEEP, record)


def _decide_unrecorded(it: Machines, node: Node, earlier: Record | None, *, is_settled: bool) -> Verdict:
    """Decide about a new Node, or one from a backup without records. `earlier` is about a deleted Node of its name."""
    member = it.member_for(node, None)
    if member is not None:
        return _decide_claimed(it, node, earlier, member, is_settled=is_settled)
    former = next((peer for peer, each in it.removed.items() if each.node.lower() == node.name), None)
    if _is_restored(it, node) and former is not None:
        if node.is_silent:
            return _delete(node, Record(uid=node.uid, machine=former, cluster=it.cluster))
        if not is_settled:
            return Verdict(Action.WAIT, earlier)
    by_hand = Record(uid=node.uid, machine=None, cluster=it.cluster) if former else earlier
    return Verdict(Action.DELETE_UNKNOWN, earlier) if _is_unknown(it, node) else Verdict(Action.KEEP, by_hand)


def _decide_claimed(
    it: Machines, node: Node, earlier: Record | None, member: NodeEntry, *, is_settled: bool
) -> Verdict:
    """Decide about a Node without a record, whose name a member reports."""
    if it.has_address(member, node):
        return _assign(it, node, earlier, member)
    if earlier or not _is_restored(it, node):
        return _assign(it, node, earlier, member) if _has_kubernetes(it, member) else Verdict(Action.KEEP, earlier)
    if member.peer not in it.view.alive or (node.is_silent and it.is_ready(member.peer)):
        return Verdict(Action.KEEP, None)
    verdict = _decide_contested(it, node, Record(uid=node.uid, machine=None), member, is_settled=is_settled)
    return verdict if verdict.action is Action.DELETE or is_settled else replace(verdict, record=None)


def _is_restored(it: Machines, node: Node) -> bool:
    """Return True if a worker's Node may come from a backup."""
    return it.decision is not None and bool(it.decision.origin) and CONTROL_PLANE not in node.labels


def _has_kubernetes(it: Machines, member: NodeEntry) -> bool:
    return it.view.reports.get(member.peer, Report()).engine not in ("", EngineState.ABSENT)


def _is_gone(it: Machines, record: Record) -> bool:
    """Return True if a Node's machine was removed, has left, has another Node, or was lost with another cluster."""
    if record.machine is None:
        return not record.cluster
    if machine := it.view.nodes.get(record.machine):
        return bool(machine.node) and machine.node.lower() in it.node_names and it.is_ready(machine.peer)
    is_of_another_cluster = it.decision is not None and record.cluster != it.cluster
    return record.machine in it.removed or record.machine in it.left or is_of_another_cluster


def _is_of_master(it: Machines, node: Node) -> bool:
    masters = (it.view.nodes[peer] for peer in it.masters if peer in it.view.nodes)
    return any(each.node.lower() == node.name or _is_renamed(it, each, node) for each in masters)


def _is_renamed(it: Machines, machine: NodeEntry, node: Node) -> bool:
    """Return True if a Node has the address of a machine that has none of its own name, as with `--node-name`."""
    address = it.view.reports.get(machine.peer, Report()).address
    return machine.node.lower() not in it.node_names and address in node.addresses


def _is_unknown(it: Machines, node: Node) -> bool:
    if it.unknown_since is None or not int(it.unknown_since) <= node.created <= it.unknown_until:
        return False
    if {CONTROL_PLANE, KEEP} & node.labels.keys():
        return False
    return not any(_is_renamed(it, machine, node) for machine in it.by_name.values())


def _record(it: Machines, node: Node, member: NodeEntry) -> Record:
    return Record(uid=node.uid, machine=member.peer, cluster=it.cluster)


def _assign(it: Machines, node: Node, earlier: Record | None, member: NodeEntry) -> Verdict:
    """Record a member's Node. Give it the saved labels and taints, and undo the cordon of an unfinished removal."""
    record = _record(it, node, member)
    if earlier is None or not earlier.is_saved:
        return Verdict(Action.KEEP, record)
    if not it.is_staying(member.peer):
        return Verdict(Action.KEEP, earlier)
    former = succession.predecessors(succession.inherited(it.view, it.decision), member.peer)
    if earlier.machine not in (member.peer, *former) and earlier.cluster == it.cluster:
        return Verdict(Action.KEEP, record)
    present = {(taint["key"], taint["effect"]) for taint in node.taints}
    taints = [taint for taint in earlier.taints if (taint["key"], taint["effect"]) not in present]
    spec: dict[str, Any] = {"taints": [*node.taints, *taints]} if taints else {}
    labels: dict[str, str | None] = {key: value for key, value in earlier.labels.items() if key not in node.labels}
    if node.is_cordoned and not earlier.was_cordoned and earlier.uid == node.uid:
        spec["unschedulable"] = None
    elif earlier.was_cordoned and earlier.uid != node.uid and earlier.machine == member.peer:
        spec["unschedulable"] = True  # a former master, which has registered again as a worker
        # A rollout may have cordoned the new Node first. With its label, it would undo the user's cordon too.
        labels |= {key: None for key in node.labels if key.startswith(_CORDONED_BY)}
    patch = {"metadata": {"labels": labels}, "spec": spec} if labels or spec else {}
    return Verdict(Action.KEEP, record, patch=patch)


def _delete(node: Node, record: Record) -> Verdict:
    return Verdict(Action.DELETE, saved(node, record))


def saved(node: Node, record: Record) -> Record:
    """Return the record of a Node that is about to be removed. A repeated removal keeps what the first one saved."""
    if record.is_saved:
        return record
    return replace(
        record,
        is_saved=True,
        labels={key: value for key, value in node.labels.items() if not key.startswith(_AUTOMATIC)},
        taints=tuple(taint for taint in node.taints if not taint["key"].startswith(_AUTOMATIC)),
        was_cordoned=node.is_cordoned and not any(key.startswith(_CORDONED_BY) for key in node.labels),
    )


def is_needed(it: Machines, record: Record) -> bool:
    """Return True if the record of a deleted Node holds something for a machine that may still come."""
    is_replaced = record.machine in it.view.replacements
    is_over = (record.machine in it.removed and not is_replaced) or record.machine in it.left
    return bool(record.labels or record.taints or record.was_cordoned) and not is_over
