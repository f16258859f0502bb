"""Decides which advertised subnet routes this node accepts, and which peer each one is routed to. No I/O.

The setting `p2p.vpn.accept_routes` decides what is accepted. Some rules apply under every setting, so that a member
cannot capture traffic that does not belong in the VPN.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address

from kairos_core.model import PeerId
from kairos_core.net.prefixes import NEVER_ROUTED, Prefix, is_within
from kairos_core.net.vpn_settings import DEFAULT_ROUTES, MAX_ROUTES, SHORTEST_PREFIX

MAX_ACCEPTED = 1024
"""Prefixes accepted from all nodes together. Each is a route, which costs the kernel 200 bytes and the agent 20 us."""
MAX_OFFERED = 4096
"""Advertised prefixes that are checked. If more than 64 nodes advertise routes, each gets an equal share. Each check
takes 15 us whenever the ledger changes."""


@dataclass(frozen=True, slots=True)
class SubnetOffer:
    """The subnet routes that one node advertises.

    `is_router` is True if the local setting `env.ROUTER` names the advertising node.
    """

    peer: PeerId
    routes: tuple[Prefix, ...]
    is_alive: bool
    is_router: bool = False


@dataclass(frozen=True)
class RouteFilter:
    """The conditions under which this node accepts a subnet route.

    The route must be within `accepted`. It must not overlap a prefix in `barred`, which also gives the reason for each
    prefix. It must not contain a peer's address outside the VPN (`underlay`).
    """

    accepted: tuple[Prefix, ...]
    barred: tuple[tuple[Prefix, str], ...] = ()
    underlay: Mapping[IPv4Address | IPv6Address, PeerId] = field(default_factory=dict)
    limit: int = MAX_ACCEPTED  # prefixes accepted from all nodes together

    @cached_property
    def underlay_addresses(self) -> list[tuple[int, int, str]]:
        """The peers' addresses outside the VPN, as (IP version, number, description), sorted for a binary search."""
        return sorted(
            (at.version, int(at), f"{at}, the underlay address of {peer.short}") for at, peer in self.underlay.items()
        )


@dataclass(slots=True)
class SubnetAssignment:
    """The subnet routes of each peer.

    Traffic to `routes` is sent to the peer. Traffic from `standby` is accepted from the peer, but not routed to it.
    `refused` gives the reason for each rejected route.
    """

    routes: dict[PeerId, tuple[Prefix, ...]] = field(default_factory=dict)
    standby: dict[PeerId, tuple[Prefix, ...]] = field(default_factory=dict)
    refused: dict[tuple[PeerId, Prefix], str] = field(default_factory=dict)

    @property
    def prefixes(self) -> frozenset[Prefix]:
        """The prefixes that get a kernel route. The default route is left to the administrator."""
        return frozenset(prefix for routes in self.routes.values() for prefix in routes if prefix.prefixlen)


def assign_subnets(offers: Iterable[SubnetOffer], route_filter: RouteFilter) -> SubnetAssignment:
    """Assign each accepted subnet route to a live peer that advertises it. The lowest peer ID wins.

    If all of them are dead, the lowest keeps the prefix: dropping packets is safer than sending them out by the default
    route. Nodes with the same ledger compute the same assignment.
    """
    assignment = SubnetAssignment()
    taken = set[Prefix]()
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
                f"env.ROUTER points to this peer, but it does not advertise {DEFAULT_ROUTES[0]}"
            )
        if first:
            assignment.routes[offer.peer] = tuple(first)
        if second:
            assignment.standby[offer.peer] = tuple(second)
    return assignment


def _refusal(prefix: Prefix, offer: SubnetOffer, route_filter: RouteFilter, *, is_full: bool) -> str | None:
    """Return why a route is rejected: None if it is accepted, or an empty string to reject it without logging."""
    if prefix.prefixlen == 0:
        return None if offer.is_router else ""
    if prefix.prefixlen < SHORTEST_PREFIX[prefix.version]:
        return f"it is shorter than /{SHORTEST_PREFIX[prefix.version]}, which is almost a default route"
    if not any(is_within(prefix, wide) for wide in route_filter.accepted):
        return "p2p.vpn.accept_routes does not allow it"
    return (
        f"{route_filter.limit} routes are already accepted, which is the limit"
        if is_full
        else _conflict(prefix, route_filter)
    )


def _conflict(prefix: Prefix, route_filter: RouteFilter) -> str | None:
    """Describe the forbidden prefix or the peer's non-VPN address that a route overlaps; None if there is none."""
    never = ((each, "which is never routed") for each in NEVER_ROUTED)
    for barred, why in (*never, *route_filter.barred):
        if barred.version == prefix.version and barred.overlaps(prefix):
            return f"it overlaps {barred}, {why}"
    first = int(prefix.network_address)
    last = int(prefix.broadcast_address)
    addresses = route_filter.underlay_addresses
    at = bisect_left(addresses, (prefix.version, first))
    if at < len(addresses) and addresses[at][:2] <= (prefix.version, last):
        return f"it contains {addresses[at][2]}, which would cause a routing loop"
    return None
