"""Tracks the DHT nodes that have replied to this node, and converts them to and from JSON. No I/O."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_address

from kairos_core import Address, keep_old_names
from kairos_discovery_dht.krpc import ID, Contact
from kairos_discovery_dht.lookup import CLOSEST
from kairos_discovery_dht.public import ENTRIES, FORMER_ENTRIES
from kairos_discovery_dht.routing_table import MAX_BUCKETS, RoutingTable

MAX_CONTACTS = MAX_BUCKETS * CLOSEST
"""Nodes in a full routing table of one family."""

MAX_FILE = 16_384
"""Maximum size of the contacts file in bytes; a full table needs 11,000. A larger file is ignored."""


class Contacts:
    """DHT nodes that have replied, in one table for each address family."""

    def __init__(self) -> None:
        self._tables = (RoutingTable(), RoutingTable())  # IPv4, IPv6

    def __len__(self) -> int:
        return sum(len(table.contacts) for table in self._tables)

    def count(self, *, is_ipv6: bool) -> int:
        """Return the number of known DHT nodes in one address family."""
        return len(self._tables[is_ipv6].contacts)

    def set_own_id(self, me: bytes, *, is_ipv6: bool) -> None:
        """Set this node's DHT ID for one address family. The routing table keeps more nodes near this ID."""
        self._tables[is_ipv6].set_own_id(me)

    def heard(self, node: Contact) -> None:
        """Record that a DHT node has replied to a query."""
        self._tables[node.address.is_ipv6].add(node)

    def silent(self, address: Address) -> None:
        """Remove a DHT node that did not reply to a query."""
        self._tables[address.is_ipv6].remove(address)

    @property
    def latest(self) -> Sequence[Address]:
        """The addresses of all known DHT nodes: IPv4 before IPv6, each sorted with the most recent reply first."""
        return [address for table in self._tables for address in table.latest]

    def closest(self, target: bytes, count: int = CLOSEST, *, is_ipv6: bool | None = None) -> Sequence[Contact]:
        """Return the `count` DHT nodes closest to a target ID, from one address family or from each."""
        goal = int.from_bytes(target)
        return [
            node
            for table in (self._tables if is_ipv6 is None else [self._tables[is_ipv6]])
            for node in sorted(table.contacts, key=lambda node: int.from_bytes(node.id) ^ goal)[:count]
        ]

    def saved(self, bootstrap: Iterable[str]) -> str:
        """Return the known DHT nodes as JSON. The JSON includes the bootstrap addresses, which identify the DHT."""
        nodes = [[node.id.hex(), str(node.address)] for table in self._tables for node in table.contacts]
        return json.dumps({"bootstrap": sorted(bootstrap), "nodes": nodes})


def load_contacts(text: str, bootstrap: Iterable[str]) -> Contacts:
    """Load the nodes from the JSON that `Contacts.saved` returned, skipping invalid entries.

    Nodes saved with other bootstrap addresses are ignored: they belong to a DHT that is no longer configured.
    """
    contacts, accepted = Contacts(), [sorted(bootstrap)]
    if accepted == [sorted(ENTRIES)]:
        accepted.append(sorted(FORMER_ENTRIES))
    with suppress(ValueError, RecursionError):
        saved = json.loads(text) if len(text) <= MAX_FILE else None
        if isinstance(saved, dict) and saved.get("bootstrap") in accepted:
            nodes = saved.get("nodes")
            for pair in nodes[: 2 * MAX_CONTACTS] if isinstance(nodes, list) else ():
                with suppress(ValueError, TypeError):
                    name, address = pair
                    node = Contact(bytes.fromhex(name), Address.parse(str(address)))
                    ip_address(node.address.host)  # a host name raises ValueError: node IDs are checked against IPs
                    if len(node.id) == ID:
                        contacts.heard(node)
    return contacts


keep_old_names(__name__)
