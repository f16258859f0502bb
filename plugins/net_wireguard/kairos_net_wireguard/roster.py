"""Builds the kernel's WireGuard peers, nodes and guests (devices without Kairos), from the VPN topology. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from ipaddress import ip_network

from kairos_core import Address, PeerId, Prefix
from kairos_sdk.firewall.guest_filter import FilteredGuest
from kairos_sdk.overlay.guests import AdmittedGuest, guest_psk
from kairos_sdk.overlay.pods import halves
from kairos_sdk.overlay.topology import ROUTED_KEEPALIVE, RosterView, Topology, VpnPeer, parse_address, read_topology

LAN_KEEPALIVE = 25
"""Seconds between keepalives to a live peer in the LAN. They make the kernel renew an idle session, which shows that
the peer's endpoint works. A higher value detects a dead endpoint later."""
MAX_ENDPOINTS = 8
"""Endpoints tried per peer. A higher value makes one pass through a peer's addresses take longer."""


@dataclass(frozen=True, slots=True)
class WantedPeer:
    """The desired state of a WireGuard peer. Its `endpoints` are tried in order; an offline peer has no endpoints."""

    key: bytes
    psk: bytes = field(repr=False)
    allowed: frozenset[Prefix] = frozenset()
    endpoints: tuple[Address, ...] = ()
    keepalive: int = 0
    """Seconds between keepalives; 0 disables them."""


@dataclass(frozen=True, slots=True)
class Roster:
    """The desired WireGuard configuration: the peers (by public key), and the routes to subnets and pod networks."""

    peers: Mapping[bytes, WantedPeer] = field(default_factory=dict)
    subnets: frozenset[Prefix] = frozenset()
    pods: frozenset[Prefix] = frozenset()
    refused: Mapping[tuple[PeerId, Prefix], str] = field(default_factory=dict)
    """The reason for each rejected subnet route."""
    malformed: frozenset[PeerId] = frozenset()


def make_roster(view: RosterView, psk: bytes) -> Roster:
    """Return the WireGuard peers and routes for this node; each peer gets `psk`. The result is deterministic."""
    topology = read_topology(view)
    peers: dict[bytes, WantedPeer] = {}
    for peer in topology.peers:
        found = _make_peer(peer, topology, psk)
        peers[found.key] = _merge(peers[found.key], found) if found.key in peers else found
    subnets = topology.subnets
    return Roster(peers, subnets.prefixes, halves(topology.pods.prefixes), subnets.refused, topology.unusable)


def _make_peer(peer: VpnPeer, topology: Topology, psk: bytes) -> WantedPeer:
    routed = (*topology.subnets.routes.get(peer.id, ()), *topology.pods.routes.get(peer.id, ()))
    allowed = frozenset((*map(ip_network, peer.addresses), *routed))
    if not peer.is_alive:
        return WantedPeer(peer.entry.key, psk, allowed)
    endpoints = tuple(dict.fromkeys(_endpoints(peer, topology)))[:MAX_ENDPOINTS]
    return WantedPeer(peer.entry.key, psk, allowed, endpoints, ROUTED_KEEPALIVE if peer.is_routed else LAN_KEEPALIVE)


def _endpoints(peer: VpnPeer, topology: Topology) -> Iterator[Address]:
    """Yield a peer's endpoints in the order to try them: gossip address, LAN addresses, then external endpoints."""
    entry = peer.entry
    gossip = [peer.gossip_address.host] if peer.gossip_address is not None else []
    if entry.port is None:
        return
    for endpoint in (*(Address(host, entry.port) for host in (*gossip, *entry.hosts)), *entry.seen):
        host = endpoint.host.partition("%")[0]
        if topology.can_be_endpoint(host):
            yield Address(str(parse_address(host)), endpoint.port)  # in the kernel's notation


def _merge(one: WantedPeer, other: WantedPeer) -> WantedPeer:
    """Merge two WireGuard peers that have the same public key into one.

    Only the real owner has the private key, so copying a key gains nothing and does not harm the owner.
    """
    endpoints = tuple(dict.fromkeys(one.endpoints + other.endpoints))[:MAX_ENDPOINTS]
    return WantedPeer(one.key, one.psk, one.allowed | other.allowed, endpoints, max(one.keepalive, other.keepalive))


def configure(
    peers: Mapping[bytes, WantedPeer], admitted: Mapping[bytes, AdmittedGuest], secret: bytes
) -> dict[bytes, WantedPeer]:
    """Return a copy of `peers` in which each WireGuard guest device has its keepalive and derived pre-shared key."""
    configured = dict(peers)
    for key in admitted.keys() & peers.keys():
        keepalive = admitted[key].peer.keepalive if admitted[key].peer.endpoint else 0
        configured[key] = replace(peers[key], keepalive=keepalive, psk=guest_psk(secret, key))
    return configured


def restricted(
    peers: Mapping[bytes, WantedPeer], admitted: Mapping[bytes, AdmittedGuest]
) -> dict[bytes, FilteredGuest]:
    """Return the WireGuard guest devices that have restricted access, so that their packets must be filtered."""
    return {
        key: FilteredGuest(access=guest.peer.access, sources=peers[key].allowed)
        for key, guest in admitted.items()
        if guest.peer.access.is_restricted and key in peers
    }
