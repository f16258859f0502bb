"""Parses and validates guests: standard WireGuard clients, such as phones and routers, added by a node. No I/O.

A node lists its guests in the ledger topic `vpn-peers`: `{"peers": {NAME: {"key": 32 bytes, "address": "10.1.0.9",
"endpoint": "192.0.2.9:51820", "routes": ["192.168.7.0/24"], "keepalive": 25}}}`. Only `key` and `address` are required.
Guests with access rules (`"allow": ["nodes:443"]`) are listed under `restricted`.

The node signs the entry and leases the guest's address. The guest loses access when either is deleted. While that node
is offline, another node can remove the guest: it adds the offline node's peer id and the guest's key (64 bytes
together) to `dismissed` in its own entry.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, ip_address, ip_network
from typing import Any

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from kairos_core.interfaces import PeerLink
from kairos_core.model import PeerId
from kairos_core.net.guest_access import GuestAccess, read_guests
from kairos_sdk.overlay.entries import KEY_SIZE
from kairos_sdk.overlay.topology import RosterView

GUESTS_TOPIC = "vpn-peers"
MAX_GUESTS = 64
"""Guests that one node may add. This many fit into a ledger entry (16 KiB), and it limits every node's peer table."""
MAX_DISMISSED = 32
"""Guests of other nodes that one node may remove. Beyond this the oldest removal is dropped, and that guest regains
access if its node still lists it."""
MAX_PEER_ROUTES = 8
MAX_KEEPALIVE = 3600
NAME = re.compile(r"[a-z0-9](?:[a-z0-9.-]{0,61}[a-z0-9])?")


@dataclass(frozen=True, slots=True)
class Guest:
    """A standard WireGuard client, and the subnets behind it (`routes`).

    If the client has no known endpoint, the client must open the connection. `former_address` is the one that is still
    in the client's file, after the VPN's subnet has changed.
    """

    key: bytes
    address: IPv4Address
    endpoint: str | None = None
    routes: tuple[str, ...] = ()
    keepalive: int = 0
    access: GuestAccess = field(default_factory=GuestAccess)
    former_address: IPv4Address | None = None

    @property
    def document(self) -> dict[str, Any]:
        """The WireGuard client's fields as they are published in the ledger. Empty fields are omitted."""
        fields: dict[str, Any] = {"key": self.key, "address": str(self.address), **self.access.document}
        fields |= {"endpoint": self.endpoint} if self.endpoint else {}
        fields |= {"routes": list(self.routes)} if self.routes else {}
        fields |= {"former_address": str(self.former_address)} if self.former_address else {}
        return fields | ({"keepalive": self.keepalive} if self.keepalive else {})


@dataclass(frozen=True, slots=True)
class AdmittedGuest:
    """A WireGuard client (guest), with its name and the node that added it."""

    name: str
    admitted_by: PeerId
    peer: Guest


def parse_guest(value: object) -> Guest:
    """Parse a WireGuard client from a ledger entry or an admin request. Raises ValueError with a user message."""
    if not isinstance(value, Mapping):
        raise ValueError("a WireGuard guest must be a JSON object")
    key = value.get("key")
    keepalive = value.get("keepalive", 0)
    if not isinstance(key, bytes) or len(key) != KEY_SIZE:
        raise ValueError("invalid public key: expected 32 bytes (44 characters of base64), as printed by: wg pubkey")
    if type(keepalive) is not int or not 0 <= keepalive <= MAX_KEEPALIVE:
        raise ValueError(f"invalid keepalive {keepalive!r}: expected 0 to {MAX_KEEPALIVE} seconds")
    address = _parse(IPv4Address, value.get("address"), "address", "an IPv4 address like 10.1.0.9")
    routes = _routes(value.get("routes", ()))
    access = GuestAccess.of(value)
    access.check_routes(routes)
    former = value.get("former_address")
    if former is not None:
        former = _parse(IPv4Address, former, "former address", "an IPv4 address like 10.1.0.9")
    endpoint = _endpoint(value.get("endpoint"))
    return Guest(key, address, endpoint, routes, keepalive, access=access, former_address=former)


def parse_guests(value: Mapping[str, Any]) -> dict[str, Guest]:
    """Parse the WireGuard clients in a node's `vpn-peers` entry. Raises ValueError if any of them is malformed."""
    peers = read_guests(value)
    if not isinstance(value.get("peers"), Mapping) or len(peers) > MAX_GUESTS:
        raise ValueError(f"the field `peers` must be an object with at most {MAX_GUESTS} WireGuard guests")
    if not all(isinstance(name, str) and NAME.fullmatch(name) for name in peers):
        raise ValueError("a WireGuard guest's name may contain only lower-case letters, digits, dots and hyphens")
    return {name: parse_guest(each) for name, each in peers.items()}


def dismissed(entries: Mapping[PeerId, Mapping[str, Any]]) -> set[bytes]:
    """Return the IDs of the WireGuard clients that were removed by a node other than the node that added them.

    Each ID is the peer ID of the adding node, followed by the client's public key.
    """
    found: set[bytes] = set()
    for entry in entries.values():
        listed = entry.get("dismissed")
        items = listed[:MAX_DISMISSED] if isinstance(listed, list) else ()
        found.update(item for item in items if isinstance(item, bytes))
    return found


def admitted_guests(
    entries: Mapping[PeerId, Mapping[str, Any]], leases: Mapping[IPv4Address, PeerId], node_keys: Collection[object]
) -> tuple[dict[bytes, AdmittedGuest], frozenset[PeerId]]:
    """Return the valid WireGuard clients (guests) by public key, and the nodes whose entries are malformed.

    A guest is valid while its node leases its address. A key in `node_keys` is never a guest. If two nodes add the same
    key, the lower peer id wins.
    """
    admitted: dict[bytes, AdmittedGuest] = {}
    gone = dismissed(entries)
    malformed = set()
    for node, value in sorted(entries.items()):
        try:
            peers = parse_guests(value)
        except ValueError:
            malformed.add(node)
            continue
        for name, peer in peers.items():
            is_gone = node.public_key + peer.key in gone
            if not is_gone and peer.key not in node_keys and leases.get(peer.address) == node:
                admitted.setdefault(peer.key, AdmittedGuest(name, node, peer))
    return admitted, frozenset(malformed)


def add_to_view(view: RosterView, admitted: Mapping[bytes, AdmittedGuest]) -> RosterView:
    """Add each WireGuard client to a ledger snapshot as a VPN peer with a lease. Its public key is its peer ID."""
    entries = dict(view.entries)
    leases = dict(view.leases)
    links = list(view.links)
    for key, admission in admitted.items():
        peer_id = PeerId(key)
        peer = admission.peer
        host, _, port = (peer.endpoint or "").rpartition(":")
        reached = {"port": int(port), "hosts": [host.strip("[]")]} if peer.endpoint else {}
        entries[peer_id] = {"key": key, "routes": list(peer.routes), "ipv6": True, **reached}
        leases[peer.address] = peer_id
        links.append(PeerLink(peer_id, None, alive=True))
    return replace(view, entries=entries, leases=leases, links=tuple(links))


def guest_psk(secret: bytes, key: bytes) -> bytes:
    """Derive a pre-shared key for one WireGuard client, so that a lost phone does not reveal the network's key."""
    return HKDF(SHA256(), length=32, salt=None, info=b"kairos vpn peer " + key).derive(secret)


def _endpoint(value: object) -> str | None:
    if value is None:
        return None
    host, _, port = str(value).rpartition(":")
    address = _parse(ip_address, host.strip("[]"), "endpoint", "ADDRESS:PORT with an IP address, like 192.0.2.9:51820")
    if not port.isascii() or not port.isdecimal() or not 0 < int(port) < 65536:
        raise ValueError(f"endpoint {value!r} needs a port from 1 to 65535, like 192.0.2.9:51820")
    return f"[{address}]:{int(port)}" if address.version == 6 else f"{address}:{int(port)}"


def _routes(value: object) -> tuple[str, ...]:
    if not isinstance(value, list | tuple) or len(value) > MAX_PEER_ROUTES:
        raise ValueError(f"routes must be a list of up to {MAX_PEER_ROUTES} networks")
    return tuple(str(_parse(ip_network, route, "route", "a network like 192.168.7.0/24")) for route in value)


def _parse(kind: Any, value: object, what: str, form: str) -> Any:
    try:
        return kind(value if isinstance(value, str) else repr(value))
    except ValueError:
        raise ValueError(f"invalid {what} {value!r}: expected {form}") from None
