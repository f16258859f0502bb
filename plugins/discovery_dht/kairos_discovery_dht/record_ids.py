"""Tells which member has written a record of an address list. No I/O.

    who: the first 4 bytes of the member's public key | "n" for a node, "b" for a bridge | "4" or "6"

A restarted member therefore replaces its own record.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import cached_property

from kairos_core import Address, PeerId
from kairos_discovery_dht.address_record import Record

_KEY = 4
_NODE = (b"n4", b"n6")
_BRIDGE = (b"b4", b"b6")


def record_ids(peer: PeerId, *, is_bridge: bool) -> tuple[bytes, bytes]:
    """Return the IDs of a member's IPv4 and IPv6 records."""
    ipv4, ipv6 = _BRIDGE if is_bridge else _NODE
    key = peer.public_key[:_KEY]
    return key + ipv4, key + ipv6


def author(record: Record) -> bytes:
    """Return the part of a record's ID that is the same in both IP versions."""
    return record.who[:_KEY]


def is_of_bridge(record: Record) -> bool:
    return record.who[_KEY:] in _BRIDGE


class RecordOwners:
    """Some peers, whose records can be recognized. `own_hosts` are this node's external IP addresses."""

    def __init__(
        self,
        peers: Collection[PeerId],
        addresses_of: Callable[[PeerId], Iterable[Address]],
        own_hosts: Collection[str] = (),
    ) -> None:
        self._peers = peers
        self._addresses_of = addresses_of
        self._own_hosts = own_hosts
        self._authors = {peer.public_key[:_KEY] for peer in peers}

    def __len__(self) -> int:
        return len(self._peers)

    def own(self, record: Record) -> bool:
        """Return True if one of these peers has written the record. A random ID is judged by the IP address."""
        if record.who[_KEY:] in _NODE + _BRIDGE:
            return author(record) in self._authors
        return bool(self._peers) and record.address is not None and record.address.host in self._hosts

    @cached_property
    def _hosts(self) -> set[str]:
        hosts = {address.host for peer in self._peers for address in self._addresses_of(peer)}
        return hosts.union(self._own_hosts)  # a neighbor behind a symmetric NAT publishes no external address
