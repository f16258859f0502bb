"""Simulates etcd membership, which determines whether a master can join the cluster and whether it is ready.

It follows etcd's strict reconfiguration check (etcd-io/etcd, server/etcdserver/server.go): a member is added only while
all others respond, and writes need a majority.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Protocol

from kairos_core.model import Address, PeerId
from kairos_testing.simulator.network import SimulatedNetwork


class Host(Protocol):
    """A simulated machine that may run an etcd member."""

    address: Address
    is_up: bool

    @property
    def peer(self) -> PeerId: ...


class Etcd:
    """The simulated etcd membership of each cluster."""

    def __init__(self, network: SimulatedNetwork, nodes: Sequence[Host]) -> None:
        self._network = network
        self._nodes = nodes
        self._members: defaultdict[str, set[PeerId]] = defaultdict(set)

    def join(self, node: Host, cluster_id: str) -> bool:
        """Try to add a node to the simulated etcd. Return True if the node is an etcd member afterwards."""
        members = self._members[cluster_id]
        if node.peer not in members and len(self._answering(node, members)) == len(members):
            members.add(node.peer)
        return node.peer in members

    def remove(self, peer: PeerId, cluster_id: str) -> None:
        self._members[cluster_id].discard(peer)

    def has_quorum(self, node: Host, cluster_id: str) -> bool:
        """Return True if a node is an etcd member and reaches a majority of the etcd members."""
        members = self._members[cluster_id]
        return node.peer in members and 2 * len(self._answering(node, members)) > len(members)

    def voters(self, cluster_id: str) -> frozenset[PeerId]:
        """Return all etcd members, including those that are powered off."""
        return frozenset(self._members[cluster_id])

    def _answering(self, node: Host, members: set[PeerId]) -> list[Host]:
        connects = self._network.connects
        here = node.address
        others = (other for other in self._nodes if other.peer in members and other.is_up)
        return [other for other in others if other is node or connects(here, other.address)]
