"""Reads the kernel's WireGuard peers, compares them with the desired ones, and chooses their endpoints. No I/O.

The kernel keeps one endpoint per peer and updates it when the peer roams. So an endpoint is chosen here only for peers
from which nothing is received.

Source: linux/include/uapi/linux/wireguard.h, and pyroute2/netlink/generic/wireguard.py.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from ipaddress import ip_network
from typing import Any

from kairos_core import Address, Prefix
from kairos_net_wireguard.roster import WantedPeer

REJECT_AFTER = 180.0
"""Seconds after which a WireGuard session expires (WireGuard paper, section 6.1)."""
SILENT_AFTER = 210.0
"""Seconds without a handshake or data after which another endpoint is tried. A live session is renewed within
REJECT_AFTER plus one keepalive, so a lower value would abandon working endpoints."""
ATTEMPT = 11.0
"""Seconds for which each endpoint is tried: at least two handshakes, which the kernel sends every 5 s. Below 5 s,
endpoints are skipped; a higher value is slower to reach a peer with several addresses."""


@dataclass(frozen=True, slots=True)
class KernelPeer:
    """A peer's state in the kernel. `handshake` is the Unix time of the last handshake, or 0 before the first."""

    key: bytes
    psk: bytes = field(default=b"", repr=False)
    endpoint: Address | None = None
    allowed: frozenset[Prefix] = frozenset()
    keepalive: int = 0
    handshake: float = 0.0
    sent: int = 0
    received: int = 0


@dataclass(frozen=True, slots=True)
class KernelState:
    """The WireGuard interface's state in the kernel."""

    index: int
    port: int
    peers: Mapping[bytes, KernelPeer] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PeerChange:
    """A change to one peer of the kernel's WireGuard device. A field that is None is not changed."""

    key: bytes
    is_removed: bool = False
    psk: bytes | None = field(default=None, repr=False)
    endpoint: Address | None = None
    allowed: frozenset[Prefix] | None = None
    keepalive: int | None = None


def changes(
    wanted: Mapping[bytes, WantedPeer], endpoints: Mapping[bytes, Address], state: KernelState
) -> Iterator[PeerChange]:
    """Yield the changes that make the kernel's peers match the desired ones.

    Removals come first: an allowed IP belongs to one peer, and the kernel moves it to the peer that was given it last.
    """
    for key in state.peers.keys() - wanted.keys():
        yield PeerChange(key, is_removed=True)
    for key, peer in wanted.items():
        known = state.peers.get(key, KernelPeer(key))
        endpoint = endpoints.get(key)
        change = PeerChange(
            key,
            psk=peer.psk if known.psk != peer.psk else None,
            endpoint=endpoint if endpoint != known.endpoint else None,
            allowed=peer.allowed if known.allowed != peer.allowed else None,
            keepalive=peer.keepalive if known.keepalive != peer.keepalive else None,
        )
        if key not in state.peers or change != PeerChange(key):
            yield change


@dataclass(slots=True)
class _Peer:
    activity: tuple[float, int] = (0.0, 0)  # the last handshake, and the bytes received
    received_at: float | None = None
    tried: Address | None = None
    tried_at: float = 0.0


class EndpointSelection:
    """Tries the known endpoints of each unresponsive WireGuard peer in turn. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._peers: dict[bytes, _Peer] = {}

    def choose(self, wanted: Mapping[bytes, WantedPeer], state: KernelState, now: float) -> dict[bytes, Address]:
        """Return the next endpoint to try for each unresponsive peer. The endpoints of other peers are not changed."""
        self._peers = {key: self._peers.get(key, _Peer()) for key in wanted}
        chosen = {}
        for key, peer in wanted.items():
            memory = self._peers[key]
            known = state.peers.get(key, KernelPeer(key))
            self._note(memory, known, now)
            is_responsive = memory.received_at is not None and now < memory.received_at + SILENT_AFTER
            if peer.endpoints and not is_responsive:
                chosen[key] = self._next(memory, peer.endpoints, now)
        return chosen

    @staticmethod
    def _note(memory: _Peer, known: KernelPeer, now: float) -> None:
        activity = known.handshake, known.received
        if known.handshake and activity != memory.activity:
            memory.received_at = now
        memory.activity = activity

    @staticmethod
    def _next(memory: _Peer, endpoints: tuple[Address, ...], now: float) -> Address:
        if memory.tried not in endpoints:
            memory.tried = endpoints[0]
            memory.tried_at = now
        elif now >= memory.tried_at + ATTEMPT:
            following = (endpoints.index(memory.tried) + 1) % len(endpoints)
            memory.tried = endpoints[following]
            memory.tried_at = now
        assert memory.tried is not None
        return memory.tried


def read_state(messages: Iterable[Any]) -> KernelState:
    """Parse the kernel's reply to WG_CMD_GET_DEVICE, and return the state of the WireGuard interface.

    A peer with many allowed IPs continues in the next message, where only its key is repeated (linux/wireguard.h).
    """
    index = port = 0
    peers: dict[bytes, KernelPeer] = {}
    for message in messages:
        index = message.get_attr("WGDEVICE_A_IFINDEX") or index
        port = message.get_attr("WGDEVICE_A_LISTEN_PORT") or port
        for each in message.get_attr("WGDEVICE_A_PEERS") or ():
            peer = _read_peer(each)
            before = peers.get(peer.key)
            peers[peer.key] = peer if before is None else replace(before, allowed=before.allowed | peer.allowed)
    return KernelState(index, port, peers)


def _read_peer(peer: Any) -> KernelPeer:
    endpoint = peer.get_attr("WGPEER_A_ENDPOINT")
    handshake = peer.get_attr("WGPEER_A_LAST_HANDSHAKE_TIME")
    psk = base64.b64decode(peer.get_attr("WGPEER_A_PRESHARED_KEY") or b"")
    return KernelPeer(
        key=base64.b64decode(peer.get_attr("WGPEER_A_PUBLIC_KEY")),
        psk=psk if any(psk) else b"",
        endpoint=Address(endpoint["addr"], endpoint["port"]) if endpoint else None,
        allowed=frozenset(ip_network(each["addr"]) for each in peer.get_attr("WGPEER_A_ALLOWEDIPS") or ()),
        keepalive=peer.get_attr("WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL") or 0,
        handshake=float(handshake["tv_sec"]) if handshake else 0.0,
        sent=peer.get_attr("WGPEER_A_TX_BYTES") or 0,
        received=peer.get_attr("WGPEER_A_RX_BYTES") or 0,
    )


def peer_attributes(change: PeerChange) -> dict[str, Any]:
    """Convert a peer change to the `peer` dictionary that pyroute2's `WireGuard.set` expects."""
    peer: dict[str, Any] = {"public_key": base64.b64encode(change.key).decode()}
    if change.is_removed:
        return {**peer, "remove": True}
    if change.psk is not None:
        peer["preshared_key"] = base64.b64encode(change.psk).decode()
    if change.endpoint is not None:
        peer |= {"endpoint_addr": change.endpoint.host, "endpoint_port": change.endpoint.port}
    if change.keepalive is not None:
        peer["persistent_keepalive"] = change.keepalive
    if change.allowed is not None:
        peer |= {"replace_allowed_ips": True, "allowed_ips": sorted(map(str, change.allowed))}
    return peer
