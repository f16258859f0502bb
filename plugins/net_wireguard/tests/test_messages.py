"""Encoding and decoding WireGuard's netlink messages. Tests with a real kernel are in tests/vm."""

from __future__ import annotations

from ipaddress import ip_network
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from kairos_net_wireguard.interface import clamped
from kairos_net_wireguard.kernel_state import KernelPeer, PeerChange, peer_attributes, read_state
from pyroute2 import AsyncWireGuard
from pyroute2.netlink.generic.wireguard import wgmsg

from kairos_core import Address

KEY, PSK = bytes(range(32)), bytes(range(32, 64))
ALLOWED = frozenset(map(ip_network, ("10.1.0.2/32", "fd00::/64")))


def answer(*changes: PeerChange, **device: Any) -> Any:
    """Encode a kernel reply from the given changes, and decode it again."""
    message = wgmsg()
    message["attrs"] = [[f"WGDEVICE_A_{name}", value] for name, value in device.items()]
    for change in changes:
        AsyncWireGuard.__new__(AsyncWireGuard)._wg_set_peer(message, peer_attributes(change))
    message.encode()
    read = wgmsg(message.data)
    read.decode()
    return read


@pytest.mark.parametrize("host", ["192.0.2.1", "2001:db8::1"])
def test_a_peer_survives_encoding_and_decoding(host: str) -> None:
    change = PeerChange(KEY, psk=PSK, endpoint=Address(host, 4000), allowed=ALLOWED, keepalive=15)
    state = read_state([answer(change, IFINDEX=7, LISTEN_PORT=4001)])
    assert (state.index, state.port) == (7, 4001)
    assert state.peers == {KEY: KernelPeer(KEY, PSK, Address(host, 4000), ALLOWED, 15)}


def test_peer_data_split_across_two_netlink_messages_is_merged() -> None:
    more = ip_network("10.42.1.0/24")
    first = answer(PeerChange(KEY, psk=PSK, allowed=ALLOWED, keepalive=15), IFINDEX=7)
    state = read_state([first, answer(PeerChange(KEY, allowed=frozenset([more])))])
    assert state.peers == {KEY: KernelPeer(KEY, PSK, None, ALLOWED | {more}, 15)}


def test_the_message_that_removes_a_peer_contains_only_its_public_key() -> None:
    assert peer_attributes(PeerChange(KEY, is_removed=True, psk=PSK)).keys() == {"public_key", "remove"}


def test_clamping_a_private_key_does_not_change_its_public_key() -> None:
    keys = [X25519PrivateKey.from_private_bytes(key) for key in (bytes([255] * 32), clamped(bytes([255] * 32)))]
    assert keys[0].public_key() == keys[1].public_key()
    assert clamped(clamped(KEY)) == clamped(KEY)
