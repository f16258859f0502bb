"""The routing table of one address family: the k-buckets of the `kademlia` package, without its networking. No I/O.

A full bucket keeps its nodes until one of them fails to reply; newer nodes wait as replacements. So the table holds
long-lived nodes from all over the ID space (Maymounkov, Mazieres 2002, "Kademlia", sections 2.2 and 4.1).
"""

from __future__ import annotations

from collections.abc import Sequence

from kademlia import routing
from kademlia.node import Node

from kairos_core import Address
from kairos_discovery_dht.krpc import ID, Contact
from kairos_discovery_dht.lookup import CLOSEST

MAX_BUCKETS = 8
"""Maximum buckets, of CLOSEST nodes each. Prevents nodes that claim IDs near ours from growing the table to 160."""


class RoutingTable:
    """The Kademlia routing table for one address family. It holds the DHT nodes that have replied."""

    def __init__(self) -> None:
        self._table = routing.RoutingTable(None, CLOSEST, Node(bytes(ID)))
        self._known: dict[Address, Node] = {}  # with the replacements; the latest reply last

    @property
    def contacts(self) -> Sequence[Contact]:
        """The DHT nodes in the k-buckets, without those in the replacement caches."""
        nodes = (node for bucket in self._table.buckets for node in bucket.get_nodes())
        return [Contact(node.id, Address(node.ip, node.port)) for node in nodes]

    @property
    def latest(self) -> Sequence[Address]:
        """The addresses of all DHT nodes, including the replacement caches, with the most recent reply first."""
        return [*reversed(self._known)]

    def add(self, contact: Contact) -> None:
        """Add or refresh a DHT node that has replied. The node is ignored if another address already uses its ID."""
        if contact.address in self._known and self._known[contact.address].id != contact.id:
            self.remove(contact.address)
        node = Node(contact.id, contact.address.host, contact.address.port)
        bucket = self._bucket(node)
        holder = bucket[node.id] or bucket.replacement_nodes.get(node.id)
        if holder is None or holder.same_home_as(node):
            self._known.pop(contact.address, None)
            self._known[contact.address] = node
            self._insert(node)

    def remove(self, address: Address) -> None:
        """Remove a DHT node from its k-bucket. The newest node in the replacement cache takes its place."""
        if (node := self._known.pop(address, None)) is not None:
            self._bucket(node).remove_node(node)

    def set_own_id(self, me: bytes) -> None:
        """Rebuild the k-buckets for a new local node ID. Nodes from the old buckets take priority over cached ones."""
        nodes = sorted(self._known.values(), key=lambda node: self._bucket(node).is_new_node(node))
        self._table = routing.RoutingTable(None, CLOSEST, Node(me))
        for node in nodes:
            self._insert(node)

    def _insert(self, node: Node) -> None:
        # Not `add_contact`: at a full bucket it starts an asyncio task, to ping by the package's own protocol.
        buckets = self._table.buckets
        while True:
            bucket = self._bucket(node)
            oldest = next(iter(bucket.replacement_nodes.values()), None)
            if bucket.add_node(node):
                return
            if oldest is not None and oldest.id not in bucket.replacement_nodes:
                del self._known[Address(oldest.ip, oldest.port)]
            if len(buckets) >= MAX_BUCKETS or not bucket.has_in_range(self._table.node):
                return
            self._table.split_bucket(buckets.index(bucket))

    def _bucket(self, node: Node) -> routing.KBucket:
        # Not `get_bucket_for`: it puts the last ID of each bucket into the next one.
        return next(bucket for bucket in self._table.buckets if bucket.has_in_range(node))
