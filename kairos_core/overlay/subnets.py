"""Assigns each network behind nodes to one peer: which offers this node accepts, and which node carries it. Pure.

The operator's policy (`p2p.vpn.accept_routes`) decides what is accepted. Some rules hold under every policy: each stops
a way in which one member could take over traffic that is not the VPN's.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address

from kairos_core.model import PeerId
from kairos_core.prefixes import NEVER_ROUTED, Prefix, is_within
from kairos_core.vpn_settings import DEFAULT_ROUTES, MAX_ROUTES, SHORTEST_PREFIX

MAX_ACCEPTED = 1024
"""Prefixes accepted from all nodes together. Each is a route, which costs the kernel 200 bytes and the agent 20 us."""
MAX_OFFERED = 4096
"""Offered prefixes that are checked, with equal shares when more than 64 nodes offer some. A check takes 15 us for each
prefix whenever the ledger changes."""


@dataclass(frozen=True, slots=True)
class SubnetOffer:
    """The networks that one node offers. `is_router` says that this node's operator named it in `env.ROUTER`."""

    peer: PeerId
    routes: tuple[Prefix, ...]
    is_alive: bool
    is_router: bool = False


@dataclass(frozen=True)
class RouteFilter:
    """Accepts a prefix that lies in `accepted`, overlaps none that is `barred` (each with the reason), and holds no
    address at which a peer is reached in the underlay."""

    accepted: tuple[Prefix, ...]
    barred: tuple[tuple[Prefix, str], ...] = ()
    underlay: Mapping[IPv4Address | IPv6Address, PeerId] = field(default_factory=dict)
    limit: int = field(default=MAX_ACCEPTED, kw_only=True)  # prefixes accepted from all nodes together

    @cached_property
    def underlay_addresses(self) -> list[tuple[int, int, str]]:
        """Peers' underlay addresses as (IP version, number, description), sorted for a binary search."""
        return sorted((at.version, int(at), f"{at}, where {peer} is reached") for at, peer in self.underlay.items())


@dataclass(slots=True)
class SubnetAssignment:
    """The networks of each peer: packets for `routes` go to it; from `standby` it may only send packets. `refused` has
    the reason for each prefix that is not accepted."""

    routes: dict[PeerId, tuple[Prefix, ...]] = field(default_factory=dict)
    standby: dict[PeerId, tuple[Prefix, ...]] = field(default_factory=dict)
    refused: dict[tuple[PeerId, Prefix], str] = field(default_factory=dict)

    @property
    def prefixes(self) -> frozenset[Prefix]:
        """The prefixes that get a route in the kernel's table: all but the default route, which the operator sets."""
        return frozenset(prefix for routes in self.routes.values() for prefix in routes if prefix.prefixlen)


def assign_subnets(offers: Iterable[SubnetOffer], route_filter: RouteFilter) -> SubnetAssignment:
    """Assign each accepted prefix to the living peer with the lowest peer id among those that offer it.

    Where none of them lives, the lowest of all keeps the prefix: lost packets are better than packets that leave by the
    machine's default route. Nodes with the same ledger make the same assignment.
    """
    assignment, taken = SubnetAssignment(), set[Prefix]()
    for offer in sorted(offers, key=lambda offer: (not offer.is_alive, offer.peer)):
        first: list[Prefix] = []
        second: list[Prefix] = []
        for prefix in dict.fromkeys(offer.routes[:MAX_ROUTES]):
            is_full = len(taken) >= route_filter.limit and prefix not in taken
            reason = _refusal(prefix, offer, route_filter, is_full=is_full)
            if reason is None:
                (second if prefix in taken else first).append(prefix)
                taken.add(prefix)
            elif reason:
                assignment.refused[offer.peer, prefix] = reason
        if offer.is_router and not any(prefix.prefixlen == 0 for prefix in first):
            assignment.refused[offer.peer, DEFAULT_ROUTES[0]] = (
                f"env.ROUTER names it, but it does not offer {DEFAULT_ROUTES[0]}"
            )
        if first:
            assignment.routes[offer.peer] = tuple(first)
        if second:
            assignment.standby[offer.peer] = tuple(second)
    return assignment


def _refusal(prefix: Prefix, offer: SubnetOffer, route_filter: RouteFilter, *, is_full: bool) -> str | None:
    """Return why a prefix is not accepted; None when it is, and the empty text when nobody needs to read why."""
    if prefix.prefixlen == 0:
        return None if offer.is_router else ""
    if prefix.prefixlen < SHORTEST_PREFIX[prefix.version]:
        return f"it is shorter than /{SHORTEST_PREFIX[prefix.version]}: a default route in disguise"
    if not any(is_within(prefix, wide) for wide in route_filter.accepted):
        return "p2p.vpn.accept_routes does not allow it"
    return f"{route_filter.limit} routes are accepted already" if is_full else _conflict(prefix, route_filter)


def _conflict(prefix: Prefix, route_filter: RouteFilter) -> str | None:
    """Return which barred prefix or underlay address a prefix overlaps, in words; None when there is none."""
    never = ((each, "which is never routed") for each in NEVER_ROUTED)
    for barred, why in (*never, *route_filter.barred):
        if barred.version == prefix.version and barred.overlaps(prefix):
            return f"it overlaps {barred}, {why}"
    first, last = int(prefix.network_address), int(prefix.broadcast_address)
    addresses = route_filter.underlay_addresses
    at = bisect_left(addresses, (prefix.version, first))
    if at < len(addresses) and addresses[at][:2] <= (prefix.version, last):
        return f"it holds {addresses[at][2]}: the tunnel would run through itself"
    return None
