"""Admits stock WireGuard peers (a phone, a router) that a node with the network `vpn` has let in. Pure.

A node's entry of the topic `vpn-peers`: `{"peers": {NAME: {"key": 32 bytes, "address": "10.1.0.9", "endpoint":
"192.0.2.9:51820", "routes": ["192.168.7.0/24"], "keepalive": 25}}, "dismissed": […]}`; only key and address are needed.
A stock peer is admitted while the node that let it in leases its address. `dismissed` has the stock peers that a node
has removed in place of another one, which was off: 32 bytes of that node's peer id, then the stock peer's key.
Peers that have rules (`"allow": ["nodes:443"]`) are listed under `restricted`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address
from typing import Any

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from kairos_core import Address, FilteredGuest, GuestAccess, PeerId, PeerLink, read_guests
from kairos_net_wireguard.entries import KEY_SIZE, read_prefixes
from kairos_net_wireguard.roster import RosterView, WantedPeer

STOCK_PEERS_TOPIC = "vpn-peers"
MAX_STOCK_PEERS = 64
"""Stock peers read from one node's entry. Raising it lets one node fill the tables of all."""
MAX_DISMISSED = 32
MAX_ROUTES = 8
MAX_KEEPALIVE = 3600


@dataclass(frozen=True, slots=True)
class StockPeer:
    """A stock WireGuard peer. Without an endpoint it must send the first handshake. `routes` are networks behind it."""

    name: str
    key: bytes
    address: IPv4Address
    endpoint: Address | None = None
    routes: tuple[str, ...] = ()
    keepalive: int = 0
    access: GuestAccess = field(default_factory=GuestAccess, kw_only=True)


def admitted_peers(
    entries: Mapping[PeerId, Mapping[str, Any]], leases: Mapping[IPv4Address, PeerId], node_keys: Collection[object]
) -> dict[bytes, StockPeer]:
    """Return the admitted stock peers by public key.

    Nobody can admit a key in `node_keys`. Where two nodes admit one key, the lower peer id counts: so no node can take
    a stock peer away from another.
    """
    gone = {item for entry in entries.values() for item in _dismissed(entry)}
    admitted: dict[bytes, StockPeer] = {}
    for node, entry in sorted(entries.items()):
        for peer in _parse_all(entry):
            is_gone = node.public_key + peer.key in gone
            if not is_gone and peer.key not in node_keys and leases.get(peer.address) == node:
                admitted.setdefault(peer.key, peer)
    return admitted


def add_to_view(view: RosterView, admitted: Mapping[bytes, StockPeer]) -> RosterView:
    """Return a view with an entry, a lease and a link for each stock peer, whose peer id is its public key."""
    entries, leases, links = dict(view.entries), dict(view.leases), list(view.links)
    for key, peer in admitted.items():
        reached = {"port": peer.endpoint.port, "hosts": [peer.endpoint.host]} if peer.endpoint else {}
        entries[PeerId(key)] = {"key": key, "routes": list(peer.routes), "ipv6": True, **reached}
        leases[peer.address] = PeerId(key)
        links.append(PeerLink(PeerId(key), None, alive=True))
    return replace(view, entries=entries, leases=leases, links=tuple(links))


def configure(peers: Mapping[bytes, WantedPeer], admitted: Mapping[bytes, StockPeer]) -> dict[bytes, WantedPeer]:
    """Return the roster's peers, in which each stock peer has a pre-shared key of its own and its keepalive.

    A lost phone then does not reveal the network's key, and a phone that is away is left alone.
    """
    configured = dict(peers)
    for key in admitted.keys() & peers.keys():
        keepalive = admitted[key].keepalive if admitted[key].endpoint else 0
        configured[key] = replace(peers[key], keepalive=keepalive, psk=stock_peer_psk(peers[key].psk, key))
    return configured


def restricted(peers: Mapping[bytes, WantedPeer], admitted: Mapping[bytes, StockPeer]) -> dict[bytes, FilteredGuest]:
    """Return the stock peers whose packets must be filtered."""
    return {
        key: FilteredGuest(access=guest.access, sources=peers[key].allowed)
        for key, guest in admitted.items()
        if guest.access.is_restricted and key in peers
    }


def stock_peer_psk(secret: bytes, key: bytes) -> bytes:
    """Derive a stock peer's pre-shared key from the network's, as every node does."""
    return HKDF(SHA256(), length=32, salt=None, info=b"kairos vpn peer " + key).derive(secret)


def _dismissed(entry: Mapping[str, Any]) -> Iterator[bytes]:
    listed = entry.get("dismissed")
    yield from (item for item in listed[:MAX_DISMISSED] if isinstance(item, bytes)) if isinstance(listed, list) else ()


def _parse_all(entry: Mapping[str, Any]) -> Iterator[StockPeer]:
    """Yield the stock peers of a node's entry; skip what is malformed."""
    for name, value in list(read_guests(entry).items())[:MAX_STOCK_PEERS]:
        with suppress(ValueError):
            if isinstance(name, str) and isinstance(value, Mapping):
                yield _parse(name, value)


def _parse(name: str, value: Mapping[str, Any]) -> StockPeer:
    """Parse one stock peer. Raises ValueError."""
    key, keepalive, routes = value.get("key"), value.get("keepalive", 0), value.get("routes", ())
    if not isinstance(key, bytes) or len(key) != KEY_SIZE:
        raise ValueError("a public key has 32 bytes")
    if type(keepalive) is not int or not 0 <= keepalive <= MAX_KEEPALIVE:
        raise ValueError(f"keepalive is 0 to {MAX_KEEPALIVE} seconds")
    if not isinstance(routes, list | tuple) or not all(isinstance(route, str) for route in routes):
        raise ValueError("routes are a list of networks")
    endpoint = Address.parse(str(value["endpoint"])) if value.get("endpoint") else None
    address, access, routes = IPv4Address(str(value.get("address"))), GuestAccess.of(value), tuple(routes[:MAX_ROUTES])
    access.check_routes(map(str, read_prefixes(routes)))
    return StockPeer(name, key, address, endpoint, routes, keepalive, access=access)
