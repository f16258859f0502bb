"""Converts between the classes in `kernel_state` and pyroute2's WireGuard netlink messages. No I/O.

Source: linux/include/uapi/linux/wireguard.h, and pyroute2/netlink/generic/wireguard.py.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable
from dataclasses import replace
from ipaddress import ip_network
from typing import Any

from kairos_core import Address
from kairos_net_wireguard.kernel_state import KernelPeer, KernelState, PeerChange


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
    endpoint, handshake = peer.get_attr("WGPEER_A_ENDPOINT"), peer.get_attr("WGPEER_A_LAST_HANDSHAKE_TIME")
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
