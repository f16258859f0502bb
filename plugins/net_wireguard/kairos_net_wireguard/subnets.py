"""Assigns each network behind nodes to the node that carries it, as far as this node's operator allows. Pure.

The rules are those of the network `vpn`, so that nodes with the same ledger and settings make the same assignment. Each
stops a way in which one member could take over traffic that is not the VPN's.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address

from kairos_core import PeerId, route_fault
from kairos_net_wireguard.prefixes import Prefix, is_within

MAX_OFFERED = 4096
"""Offered prefixes that are looked at, with equal shares when more than 64 nodes offer some. Each costs some
microseconds, and one more for each peer, whenever the ledger changes."""


@dataclass(frozen=True, slots=True)
class RouteFilter:
    """The rules by which this node accepts routes.

    A prefix must lie within `accepted`, overlap none of `barred`, and hold no `underlay` address.
    `router` is the node that the operator named in `env.ROUTER`, the only one from which a default route is taken.
    """

    accepted: tuple[Prefix, ...] = ()
    barred: Mapping[Prefix, str] = field(default_factory=dict)  # each with what it is
    underlay: frozenset[IPv4Address | IPv6Address] = frozenset()
    router: PeerId | None = None

    def refusal(self, prefix: Prefix, peer: PeerId) -> str:
        """Return why a network that a peer offers is not accepted; the empty text when it is."""
        if not prefix.prefixlen:
            return "" if peer == self.router else "p2p.vpn.env.ROUTER does not name this node"
        if fault := route_fault(prefix):
            return fault
        if not any(is_within(prefix, whole) for whole in self.accepted):
            return "p2p.vpn.accept_routes does not allow it"
        return next(self._conflicts(prefix), "")

    def _conflicts(self, prefix: Prefix) -> Iterator[str]:
        for other, what in self.barred.items():
            if other.version == prefix.version and other.overlaps(prefix):
                yield f"it overlaps {other}, {what}"
        for address in self.underlay:
            if address in prefix:
                yield f"it holds {address}, where a peer is reached: the tunnel would run through itself"


def assign_subnets(
    offers: Mapping[PeerId, tuple[Prefix, ...]], living: frozenset[PeerId], route_filter: RouteFilter
) -> tuple[dict[PeerId, tuple[Prefix, ...]], dict[tuple[PeerId, Prefix], str]]:
    """Return the networks that each peer carries, and why the others are refused.

    Of several peers that offer a network, the living one with the lowest peer id carries it. Where none lives, the
    lowest of all keeps it: lost packets are better than packets that leave by the machine's default route.
    """
    assigned: dict[PeerId, tuple[Prefix, ...]] = {}
    refused: dict[tuple[PeerId, Prefix], str] = {}
    taken: set[Prefix] = set()
    share = max(1, MAX_OFFERED // max(1, sum(map(bool, offers.values()))))
    for peer, prefixes in sorted(offers.items(), key=lambda offer: (offer[0] not in living, offer[0])):
        for prefix in dict.fromkeys(prefixes[:share]):
            if reason := route_filter.refusal(prefix, peer):
                refused[peer, prefix] = reason
            elif prefix not in taken:
                taken.add(prefix)
                assigned[peer] = (*assigned.get(peer, ()), prefix)
    return assigned, refused
