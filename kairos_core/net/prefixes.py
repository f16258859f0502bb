"""Helpers for IP prefixes, and a table for longest-prefix match. No I/O.

The VPN's data plane uses this module for each packet. It must import only the standard library.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_network

type Prefix = IPv4Network | IPv6Network

type _Levels[Value] = tuple[tuple[int, dict[int, Value]], ...]

NEVER_ROUTED: tuple[Prefix, ...] = tuple(
    ip_network(text)
    for text in (
        *("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/4", "240.0.0.0/4"),
        *("::/127", "::ffff:0:0/96", "fe80::/10", "ff00::/8"),
    )
)
"""Loopback, link-local, multicast and reserved prefixes (RFC 6890). No packet between peers uses them."""


def is_within(prefix: Prefix, whole: Prefix) -> bool:
    """Return True if `prefix` is a subnet of `whole`; False if their IP versions differ."""
    return prefix.version == whole.version and prefix.prefixlen >= whole.prefixlen and prefix.overlaps(whole)


def is_almost_default(prefix: Prefix) -> bool:
    """Return True for a default route, or for a very wide part of one, such as a VPN's 0.0.0.0/1."""
    return prefix.prefixlen < (8 if prefix.version == 4 else 16)


def read_prefixes(texts: Iterable[str]) -> Iterator[Prefix]:
    """Parse strings in CIDR notation, and skip the invalid ones."""
    for text in texts:
        with suppress(ValueError):
            yield ip_network(text)


@dataclass(frozen=True, slots=True)
class ConnectedNetwork:
    """A network that is directly connected to one of this machine's interfaces, physical or virtual."""

    interface: str
    prefix: Prefix

    def __str__(self) -> str:
        return f"{self.prefix} of {self.interface}"

    def overlaps(self, other: Prefix) -> bool:
        """Return True if the network shares an address with a prefix of either IP version."""
        return self.prefix.version == other.version and self.prefix.overlaps(other)


class Prefixes[Value]:
    """A longest-prefix-match table from IPv4 and IPv6 prefixes to values.

    A lookup reads one dictionary per distinct prefix length, longest first. It takes 0.3 us, plus 0.06 us per length. A
    result cache would save 0.2 us, but would need a size limit against address scans.
    """

    __slots__ = ("_levels",)

    def __init__(self, entries: Mapping[Prefix, Value]) -> None:
        self._levels: dict[int, _Levels[Value]] = {4: _levels(entries, 4), 16: _levels(entries, 6)}

    def find(self, address: bytes) -> Value | None:
        """Return the value for a packed address of 4 or 16 bytes; None if no prefix contains it."""
        number = int.from_bytes(address)
        for shift, values in self._levels.get(len(address), ()):
            value = values.get(number >> shift)
            if value is not None:
                return value
        return None


def _levels[Value](entries: Mapping[Prefix, Value], version: int) -> _Levels[Value]:
    by_length: dict[int, dict[int, Value]] = {}
    for prefix, value in entries.items():
        if prefix.version == version:
            shift = prefix.max_prefixlen - prefix.prefixlen
            by_length.setdefault(shift, {})[int(prefix.network_address) >> shift] = value
    return tuple(sorted(by_length.items()))
