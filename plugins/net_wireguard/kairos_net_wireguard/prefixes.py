"""IP prefixes, and a set of them that finds an address without looking at each. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import TypeAlias

Prefix: TypeAlias = IPv4Network | IPv6Network
Source: TypeAlias = IPv4Address | IPv6Address | None
"""The preferred source address of a route; None lets the kernel choose."""


def is_within(prefix: Prefix, whole: Prefix) -> bool:
    """Say whether a prefix lies in the prefix `whole`; False where their IP versions differ."""
    return prefix.version == whole.version and prefix.prefixlen >= whole.prefixlen and prefix.overlaps(whole)


class PrefixSet:
    """A set of prefixes. A look-up costs a fraction of a microsecond for each different prefix length."""

    def __init__(self, prefixes: Iterable[Prefix]) -> None:
        self._numbers: dict[tuple[int, int], set[int]] = {}
        for prefix in prefixes:
            shift = prefix.max_prefixlen - prefix.prefixlen
            self._numbers.setdefault((prefix.version, shift), set()).add(int(prefix.network_address) >> shift)

    def holds(self, address: IPv4Address | IPv6Address) -> bool:
        """Say whether an address is in one of the prefixes."""
        number, version = int(address), address.version
        return any(number >> shift in found for (of, shift), found in self._numbers.items() if of == version)
