"""Makes the kernel's WireGuard peers from the ledger: keys, endpoints to try, allowed IPs, keepalives. Pure.

A peer's addresses in the VPN come from the leases, not from its entry. The networks behind it come from the entry, as
far as `subnets` allows, and so do its pods' (`pods`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any

from kairos_core import Address, PeerId, PeerLink, VpnSettings
from kairos_net_wireguard.entries import VpnEntry, parse_entry
from kairos_net_wireguard.pods import NO_PODS, PodPrefixes, assign_pods, halves
from kairos_net_wireguard.prefixes import Prefix, PrefixSet
from kairos_net_wireguard.subnets import RouteFilter, assign_subnets

ROUTED_KEEPALIVE = 15
"""Seconds between two keepalives to a peer beyond a router, each 60 bytes with its headers. A router with NAT or a
firewall forgets a mapping that is not used: some after 20 s, though RFC 4787 wants two minutes. Raising it loses the
first packets behind more of them."""
LAN_KEEPALIVE = 25
"""Seconds between two keepalives to a living peer in the LAN. The kernel then renews the session although nothing else
is sent, which shows that the peer's endpoint works. Raising it finds a dead endpoint later."""
MAX_ENDPOINTS = 8
"""Endpoints that are tried of one peer. Raising it finds a peer with many addresses later."""


@dataclass(frozen=True, slots=True)
class RosterView:
    """The inputs of `make_roster`: what the ledger and this machine say at one moment."""

    me: PeerId
    own_key: bytes
    settings: VpnSettings
    psk: bytes = field(repr=False)  # the network's pre-shared key
    entries: Mapping[PeerId, Mapping[str, Any]]
    links: tuple[PeerLink, ...]
    leases: Mapping[IPv4Address, PeerId]
    ula: IPv6Network | None = None
    networks: Mapping[Prefix, str] = field(default_factory=dict)  # this machine's, each with its interface
    own_hosts: frozenset[str] = frozenset()
    pods: PodPrefixes = NO_PODS
    other_clusters: frozenset[PeerId] = frozenset()  # nodes of other clusters, whose pods may have the same addresses
    gateways: Mapping[Prefix, IPv4Address] = field(default_factory=dict)  # where Kubernetes routes each pod network


@dataclass(frozen=True, slots=True)
class WantedPeer:
    """A WireGuard peer as the kernel shall have it. `endpoints` are tried in their order; a dead peer has none."""

    key: bytes
    psk: bytes = field(repr=False)
    allowed: frozenset[Prefix] = frozenset()
    endpoints: tuple[Address, ...] = ()
    keepalive: int = 0
    """Seconds between two keepalives; 0 for none, so that the kernel leaves the peer alone."""


@dataclass(frozen=True, slots=True)
class Roster:
    """The wanted peers by public key, and the routes that the kernel needs beside those to the VPN's own addresses."""

    peers: Mapping[bytes, WantedPeer] = field(default_factory=dict)
    subnets: frozenset[Prefix] = frozenset()
    pods: frozenset[Prefix] = frozenset()
    refused: Mapping[tuple[PeerId, Prefix], str] = field(default_factory=dict)
    """Why a network behind a node is not accepted."""
    malformed: frozenset[PeerId] = frozenset()


def make_roster(view: RosterView) -> Roster:
    """Return this node's peers. The same view gives the same roster."""
    parsed = {peer: parse_entry(value) for peer, value in sorted(view.entries.items()) if peer != view.me}
    entries = {peer: entry for peer, entry in parsed.items() if entry is not None and entry.key != view.own_key}
    links = {link.peer: link for link in view.links}
    living = frozenset(peer for peer in entries if peer not in links or links[peer].alive)
    subnets, refused = assign_subnets(
        {peer: entry.routes for peer, entry in entries.items()}, living, _route_filter(view)
    )
    pods = assign_pods(view.pods, {peer: _pod_claims(peer, entry, view) for peer, entry in entries.items()}, living)
    carried = {peer: (*subnets.get(peer, ()), *pods.get(peer, ())) for peer in entries}
    routed = (prefix for each in carried.values() for prefix in each if prefix.prefixlen)
    inside = PrefixSet((*_own_prefixes(view), *routed))
    leases: dict[PeerId, list[IPv4Address]] = {}
    for address, holder in view.leases.items():
        leases.setdefault(holder, []).append(address)
    peers: dict[bytes, WantedPeer] = {}
    for peer, entry in entries.items():
        allowed = frozenset((*_addresses(leases.get(peer, ()), entry, view), *carried[peer]))
        found = _make_peer(entry, links.get(peer), allowed, inside, view)
        peers[entry.key] = _merge(peers[entry.key], found) if entry.key in peers else found
    return Roster(
        peers,
        subnets=frozenset(prefix for each in subnets.values() for prefix in each if prefix.prefixlen),
        pods=halves(prefix for each in pods.values() for prefix in each),
        refused=refused,
        malformed=frozenset(peer for peer, entry in parsed.items() if entry is None),
    )


def _pod_claims(peer: PeerId, entry: VpnEntry, view: RosterView) -> tuple[Prefix, ...]:
    """Return the pod networks that a node of this cluster claims, except those that Kubernetes routes elsewhere."""
    claims = () if peer in view.other_clusters else entry.pods
    return tuple(each for each in claims if each not in view.gateways or view.leases.get(view.gateways[each]) == peer)


def _own_prefixes(view: RosterView) -> tuple[Prefix, ...]:
    return (view.settings.pool,) if view.ula is None else (view.settings.pool, view.ula)


def _route_filter(view: RosterView) -> RouteFilter:
    settings = view.settings
    barred = dict.fromkeys(_own_prefixes(view), "the VPN's own addresses")
    barred |= {route: "which this node offers itself" for route in settings.routes if route.prefixlen}
    barred |= {prefix: f"a network of this machine ({interface})" for prefix, interface in view.networks.items()}
    reached = (_parse(link.address.host) for link in view.links if link.address is not None)
    underlay = frozenset(address for address in reached if address is not None)
    router = view.leases.get(settings.router) if settings.router is not None else None
    return RouteFilter(settings.accepted, barred, underlay, router)


def _addresses(leases: Iterable[IPv4Address], entry: VpnEntry, view: RosterView) -> Iterator[Prefix]:
    """Yield a peer's own addresses in the VPN. The IPv6 address follows from the lease, as every node computes it."""
    for lease in leases:
        yield ip_network(lease)
        if entry.has_ipv6 and view.ula is not None:
            yield ip_network(view.ula.network_address + int(lease))


def _make_peer(
    entry: VpnEntry, link: PeerLink | None, allowed: frozenset[Prefix], inside: PrefixSet, view: RosterView
) -> WantedPeer:
    if link is not None and not link.alive:
        return WantedPeer(entry.key, view.psk, allowed)
    endpoints = tuple(dict.fromkeys(_endpoints(entry, link, inside, view)))[:MAX_ENDPOINTS]
    keepalive = ROUTED_KEEPALIVE if _is_routed(link, view) else LAN_KEEPALIVE
    return WantedPeer(entry.key, view.psk, allowed, endpoints, keepalive)


def _is_routed(link: PeerLink | None, view: RosterView) -> bool:
    """Say whether datagrams to a peer leave the networks of this machine."""
    address = _parse(link.address.host) if link is not None and link.address is not None else None
    return address is not None and not any(address in network for network in view.networks)


def _endpoints(entry: VpnEntry, link: PeerLink | None, inside: PrefixSet, view: RosterView) -> Iterator[Address]:
    """Yield the endpoints to try: gossip's address of the peer, its LAN addresses, then where others see it."""
    if entry.port is None:
        return
    reached = [link.address.host] if link is not None and link.address is not None else []
    places = [Address(host, entry.port) for host in (*reached, *entry.hosts)]
    for place in (*places, *entry.seen):
        address = _parse(place.host)
        if address is None or place.host in view.own_hosts or inside.holds(address):
            continue  # an endpoint inside the VPN would have the tunnel carry itself
        if not (address.is_multicast or address.is_unspecified or address.is_loopback or address.is_link_local):
            yield Address(str(address), place.port)  # as the kernel writes it


def _parse(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host.partition("%")[0])
    except ValueError:
        return None


def _merge(one: WantedPeer, other: WantedPeer) -> WantedPeer:
    """Return one peer for two entries with the same public key.

    Only the owner has the private key, so whoever copies it gains nothing, and the owner loses nothing.
    """
    endpoints = tuple(dict.fromkeys(one.endpoints + other.endpoints))[:MAX_ENDPOINTS]
    return WantedPeer(one.key, one.psk, one.allowed | other.allowed, endpoints, max(one.keepalive, other.keepalive))
