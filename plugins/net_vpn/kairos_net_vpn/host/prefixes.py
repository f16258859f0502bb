"""Longest-prefix match, and the addresses inside the tunnel. Pure: built when routes change, only read per packet."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Generic, TypeAlias, TypeVar

Prefix: TypeAlias = IPv4Network | IPv6Network
Value = TypeVar("Value")

_Levels: TypeAlias = tuple[tuple[int, dict[int, Value]], ...]

NEVER_ROUTED: tuple[Prefix, ...] = tuple(
    ip_network(text)
    for text in (
        *("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/4", "240.0.0.0/4"),
        *("::/127", "::ffff:0:0/96", "fe80::/10", "ff00::/8"),
    )
)
"""Prefixes that mean this machine, this link or a multicast group (RFC 6890): no packet between peers has them."""

_UDP = 17


def is_within(prefix: Prefix, whole: Prefix) -> bool:
    """Say whether a prefix lies in the prefix `whole`; False where their IP versions differ."""
    return prefix.version == whole.version and prefix.prefixlen >= whole.prefixlen and prefix.overlaps(whole)


class Prefixes(Generic[Value]):
    """A table from IPv4 and IPv6 prefixes to values; the longest prefix that holds an address wins.

    A look-up reads one dictionary for each different prefix length, the longest first: 0.3 us, and 0.06 us for each
    length. A cache of answers would save 0.2 us, and need a bound against a scan of the prefix.
    """

    __slots__ = ("_levels",)

    def __init__(self, entries: Mapping[Prefix, Value]) -> None:
        self._levels: dict[int, _Levels[Value]] = {4: _levels(entries, 4), 16: _levels(entries, 6)}

    def find(self, address: bytes) -> Value | None:
        """Return the value for a packed address of 4 or 16 bytes; None when no prefix holds it."""
        number = int.from_bytes(address)
        for shift, values in self._levels.get(len(address), ()):
            value = values.get(number >> shift)
            if value is not None:
                return value
        return None


def _levels(entries: Mapping[Prefix, Value], version: int) -> _Levels[Value]:
    by_length: dict[int, dict[int, Value]] = {}
    for prefix, value in entries.items():
        if prefix.version == version:
            shift = prefix.max_prefixlen - prefix.prefixlen
            by_length.setdefault(shift, {})[int(prefix.network_address) >> shift] = value
    return tuple(sorted(by_length.items()))


@dataclass
class Inside:
    """The addresses inside the tunnel: this node's, those of all nodes, and the networks to which this node forwards.

    `addresses` are this node's, packed; `subnets` hold all nodes' addresses; `routes` are the networks that this node
    offers; `port` is the data plane's UDP port. The networks of this machine's pods come later, by `carry`.
    """

    addresses: frozenset[bytes]
    subnets: tuple[Prefix, ...] = ()
    routes: tuple[Prefix, ...] = ()
    port: int = 0

    def __post_init__(self) -> None:
        self.carry(())

    def carry(self, pods: tuple[Prefix, ...]) -> None:
        """Accept packets from the tunnel for pods in these networks, and for no other pods any more."""
        self._forwarded = self.sources((*self.routes, *pods))

    def is_ours(self, destination: bytes) -> bool:
        """Say whether this node accepts a packet from the tunnel for this packed address."""
        return destination in self.addresses or self._forwarded.find(destination) is True

    def holds(self, address: bytes) -> bool:
        """Say whether a packed address is in the VPN's subnets, so that a datagram from it came through the tunnel."""
        return self._nodes.find(address) is True

    def sources(self, prefixes: Iterable[Prefix]) -> Prefixes[bool]:
        """Return the source addresses that these prefixes allow. Nodes' addresses are never among them: no node may
        send in the name of another."""
        barred = dict.fromkeys((*NEVER_ROUTED, *self.subnets), False)
        return Prefixes({**dict.fromkeys(prefixes, True), **barred})

    def is_own_datagram(self, packet: bytes | memoryview) -> bool:
        """Say whether a packet is a datagram of the data plane itself, which a route has led back into the tunnel."""
        if packet[0] >> 4 == 4:
            protocol, header = packet[9], (packet[0] & 15) * 4
        else:
            protocol, header = packet[6], 40
        return protocol == _UDP and int.from_bytes(packet[header : header + 2]) == self.port

    @cached_property
    def _nodes(self) -> Prefixes[bool]:
        return Prefixes(dict.fromkeys(self.subnets, True))
