"""Derives this node's VPN peers from the ledger, with their addresses, subnet routes and pod networks.

A peer's VPN addresses come from the leases, not from its entry. Its routes and pod networks come from the entry, within
the rules of `subnets.py` and `pods.py`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Any

from kairos_core.interfaces import PeerLink
from kairos_core.model import Address, PeerId
from kairos_core.net.prefixes import ConnectedNetwork, Prefix, Prefixes, read_prefixes
from kairos_core.net.vpn_settings import MAX_ROUTES
from kairos_sdk.overlay.entries import VpnEntry, parse_entry
from kairos_sdk.overlay.pods import NO_PODS, PodAssignment, PodClaim, PodPrefixes, assign_pods
from kairos_sdk.overlay.subnets import (
    MAX_ACCEPTED,
    MAX_OFFERED,
    RouteFilter,
    SubnetAssignment,
    SubnetOffer,
    assign_subnets,
)
from kairos_sdk.overlay.ula import ula_address

type Ip = IPv4Address | IPv6Address

ROUTED_KEEPALIVE = 15
"""Seconds between keepalives (60 bytes each) to a peer behind a router. Some NATs and firewalls drop an idle mapping
after 20 s, although RFC 4787 requires two minutes."""


@dataclass(frozen=True, slots=True)
class RoutePolicy:
    """This node's settings for subnet routes."""

    accepted: tuple[Prefix, ...] = ()  # accept_routes
    router: IPv4Address | None = None  # env.ROUTER
    offered: tuple[Prefix, ...] = ()  # routes
    limit: int = MAX_ACCEPTED  # prefixes accepted from all nodes together


@dataclass(frozen=True, slots=True)
class RosterView:
    """A snapshot of the ledger and of this machine's networks, from which the VPN peers are derived."""

    me: PeerId
    own_key: bytes
    own_hosts: frozenset[str]
    pool: IPv4Network
    entries: Mapping[PeerId, Mapping[str, Any]]
    links: tuple[PeerLink, ...]
    leases: Mapping[IPv4Address, PeerId]
    ula: IPv6Network | None = None
    policy: RoutePolicy = RoutePolicy()
    networks: tuple[ConnectedNetwork, ...] = ()
    routed: frozenset[Prefix] = frozenset()  # the current routes into the tunnel
    pods: PodPrefixes = NO_PODS
    pod_nodes: Mapping[Ip, Ip] = field(default_factory=dict)  # node address by first address of its pod network
    other_clusters: frozenset[PeerId] = frozenset()  # nodes of other clusters, whose pods may have the same addresses
    detours: Mapping[PeerId, Address] = field(default_factory=dict)  # relayed addresses of peers' VPN ports
    psk: bytes | None = field(default=None, repr=False)  # between nodes; changes when the secret is rotated


@dataclass(frozen=True, slots=True, kw_only=True)
class VpnPeer:
    """Another node or a WireGuard guest that has a valid VPN entry in the ledger."""

    id: PeerId
    entry: VpnEntry
    addresses: tuple[Ip, ...]  # inside the VPN
    gossip_address: Address | None
    is_alive: bool
    is_routed: bool  # alive, and its gossip address is outside this machine's networks


@dataclass(frozen=True, slots=True, kw_only=True)
class Topology:
    """This node's peers, sorted by peer id, and the subnets and pod networks that are routed to each."""

    peers: Sequence[VpnPeer]
    subnets: SubnetAssignment
    pods: PodAssignment
    unusable: frozenset[PeerId]  # nodes whose entry is malformed, or has this node's key
    inside: Prefixes[bool]  # all that is reached through the tunnel
    own_hosts: frozenset[str]

    def is_underlay(self, host: str) -> bool:
        """Return True for a unicast IP address outside the VPN. A peer endpoint inside the VPN causes routing loops."""
        address = parse_address(host)
        if address is None or address.is_multicast or address.is_unspecified:
            return False
        return not self.inside.find(address.packed)

    def can_be_endpoint(self, host: str) -> bool:
        """Return True if a published address can be a peer's VPN endpoint. Local addresses, like docker0's, cannot."""
        address = parse_address(host)
        if address is None or host in self.own_hosts or not self.is_underlay(host):
            return False
        return not (address.is_loopback or address.is_link_local)


def read_topology(view: RosterView) -> Topology:
    """Compute this node's VPN peers and routes from a ledger snapshot. The result is deterministic."""
    links = {link.peer: link for link in view.links}
    leases: dict[PeerId, list[IPv4Address]] = {}
    for address, holder in sorted(view.leases.items()):
        leases.setdefault(holder, []).append(address)
    parsed = {peer: parse_entry(value) for peer, value in sorted(view.entries.items()) if peer != view.me}
    peers = [
        _make_peer(peer, entry, links.get(peer), leases.get(peer, []), view)
        for peer, entry in parsed.items()
        if entry is not None and entry.key != view.own_key
    ]
    subnets = _assign_subnets(peers, view)
    pods = _assign_pods(peers, view)
    return Topology(
        peers=peers,
        subnets=subnets,
        pods=pods,
        unusable=frozenset(parsed.keys() - {peer.id for peer in peers}),
        inside=Prefixes(dict.fromkeys((*subnets.prefixes, *pods.prefixes, *_own_prefixes(view)), True)),
        own_hosts=view.own_hosts,
    )


@lru_cache(maxsize=4096)
def parse_address(host: str) -> Ip | None:
    """Return the IP address in a string; None if it is not one. Cached."""
    try:
        return ip_address(host)
    except ValueError:
        return None


def _make_peer(
    peer: PeerId, entry: VpnEntry, link: PeerLink | None, leases: list[IPv4Address], view: RosterView
) -> VpnPeer:
    addresses: list[Ip] = []
    for lease in leases:
        addresses += [lease, ula_address(view.ula, lease)] if entry.has_ipv6 and view.ula is not None else [lease]
    is_alive = link is None or link.alive
    host = _gossip_host(link)
    return VpnPeer(
        id=peer,
        entry=entry,
        addresses=tuple(addresses),
        gossip_address=link.address if link is not None else None,
        is_alive=is_alive,
        is_routed=is_alive and host is not None and not any(host in network.prefix for network in view.networks),
    )


def _gossip_host(link: PeerLink | None) -> Ip | None:
    return None if link is None or link.address is None else parse_address(link.address.host.partition("%")[0])


def _own_prefixes(view: RosterView) -> tuple[Prefix, ...]:
    return (view.pool,) if view.ula is None else (view.pool, view.ula)


def _assign_pods(peers: Sequence[VpnPeer], view: RosterView) -> PodAssignment:
    """Assign each pod network to the node that claims it, unless Kubernetes routes that network to another node."""
    claims = []
    for peer in peers:
        if (claimed := peer.entry.pods.own) and peer.id not in view.other_clusters:
            denied = (
                each for each in claimed if view.pod_nodes.get(each.network_address) not in (None, *peer.addresses)
            )
            claims.append(PodClaim(peer.id, claimed, peer.is_alive, frozenset(denied)))
    return assign_pods(view.pods, claims)


def _assign_subnets(peers: Sequence[VpnPeer], view: RosterView) -> SubnetAssignment:
    """Assign the advertised subnet routes to peers. This costs nothing in the usual case that there are none."""
    router = view.leases.get(view.policy.router) if view.policy.router is not None else None
    offering = [peer for peer in peers if peer.entry.routes or peer.id == router]
    share = max(1, min(MAX_ROUTES, MAX_OFFERED // max(1, len(offering))))
    offers = [
        SubnetOffer(peer.id, tuple(read_prefixes(peer.entry.routes[:share])), peer.is_alive, peer.id == router)
        for peer in offering
    ]
    return assign_subnets(offers, _route_filter(view)) if offers else SubnetAssignment()


def _route_filter(view: RosterView) -> RouteFilter:
    barred = [(prefix, "the VPN's own addresses") for prefix in _own_prefixes(view)]
    barred += [(route, "which this node advertises itself") for route in view.policy.offered if route.prefixlen]
    barred += [(each.prefix, f"a network of this machine ({each.interface})") for each in view.networks]
    # An address behind one of our own routes is not an underlay address: gossip reached that peer through the tunnel.
    routed = Prefixes(dict.fromkeys(view.routed, True))
    hosts = ((_gossip_host(link), link.peer) for link in view.links)
    underlay = {host: peer for host, peer in hosts if host is not None and not routed.find(host.packed)}
    return RouteFilter(view.policy.accepted, tuple(barred), underlay, limit=view.policy.limit)
