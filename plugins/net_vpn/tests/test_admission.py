"""The admission cache must not admit any frame that the full check would reject."""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from kairos_net_vpn.dataplane.admission import MAX_ADMITTED_HEADERS
from kairos_net_vpn.records.drops import VpnDrop
from kairos_net_vpn.records.vnet import GSO_NONE, GSO_TCPV4, GSO_UDP_L4, NEEDS_CSUM, TCP, UDP, VNET_FIELDS

ALICE, BOB, OTHER = bytes((10, 1, 0, 1)), bytes((10, 1, 0, 2)), bytes((10, 1, 0, 77))


def frame(source: bytes, destination: bytes, protocol: int, payload: bytes, virtio: bytes = bytes(10)) -> bytes:
    """Return a frame with TCP (20 bytes of header) or UDP in it."""
    layer4 = bytes(12) + b"\x50\x10" + bytes(6) if protocol == TCP else bytes(8)
    length = 20 + len(layer4) + len(payload)
    ip = struct.pack("!BBHHHBBH4s4s", 0x45, 0, length, 0, 0x4000, 64, protocol, 0, source, destination)
    return virtio + ip + layer4 + payload


KINDS: dict[str, Callable[[bytes, bytes], bytes]] = {
    "plain": lambda source, payload: frame(source, BOB, UDP, payload),
    "checksum": lambda source, payload: frame(
        source, BOB, UDP, payload, VNET_FIELDS.pack(NEEDS_CSUM, GSO_NONE, 0, 0, 20, 6)
    ),
    "tcp": lambda source, payload: frame(
        source, BOB, TCP, payload, VNET_FIELDS.pack(NEEDS_CSUM, GSO_TCPV4, 40, 100, 20, 16)
    ),
    "udp": lambda source, payload: frame(
        source, BOB, UDP, payload, VNET_FIELDS.pack(NEEDS_CSUM, GSO_UDP_L4, 28, 100, 20, 6)
    ),
}


@pytest.fixture
def tunnel_with_peer(wire: Any) -> Callable[[], tuple[Any, Any]]:
    """Return a function that creates a tunnel and a peer that may send from one address."""

    def create() -> tuple[Any, Any]:
        fresh = type(wire)()
        alice, bob = fresh.add(), fresh.add()
        bob.meet(alice)
        return bob.tunnel, bob.knows(alice).peer

    return create


def admitted(tunnel: Any, peer: Any, one: bytes) -> tuple[bytes | None, dict[VpnDrop, int]]:
    before = tunnel.drops.copy()
    found = tunnel.admit(memoryview(bytearray(one)), peer)
    return None if found is None else bytes(found), dict(tunnel.drops - before)


@settings(max_examples=400, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    kind=st.sampled_from(sorted(KINDS)),
    place=st.integers(0, 60) | st.sampled_from([12, 13, 42]),
    value=st.integers(0, 255),
    size=st.integers(11, 400),
)
def test_the_header_cache_does_not_change_whether_a_frame_is_accepted(
    tunnel_with_peer: Any, kind: str, place: int, value: int, size: int
) -> None:
    good = KINDS[kind](ALICE, bytes(range(200)))
    altered = bytearray(good)
    altered[place] = value
    altered = altered[:size] + bytes(max(0, size - len(altered)))  # cut, or padded
    after, alone = tunnel_with_peer(), tunnel_with_peer()
    for _ in range(2):
        assert admitted(*after, good) == (good, {})
    assert admitted(*after, bytes(altered)) == admitted(*alone, bytes(altered))
    assert admitted(*after, good) == (good, {})


def test_padding_is_removed_whether_or_not_the_header_cache_is_hit(tunnel_with_peer: Any) -> None:
    tunnel, peer = tunnel_with_peer()
    good = KINDS["udp"](ALICE, bytes(200))
    for _ in range(2):
        assert admitted(tunnel, peer, good + bytes(12)) == (good, {})


@pytest.mark.parametrize("kind", sorted(KINDS))
def test_the_cache_rejects_a_source_address_that_moved_to_another_peer(kind: str, wire: Any) -> None:
    alice, bob, carol = wire.add(), wire.add(), wire.add()
    bob.meet(alice)
    peer = bob.knows(alice).peer
    good = KINDS[kind](ALICE, bytes(200))
    assert admitted(bob.tunnel, peer, good) == (good, {})
    carol.address = alice.address  # the lease moved to another node
    bob.meet(carol)
    assert admitted(bob.tunnel, peer, good) == (None, {VpnDrop.SOURCE_MISMATCH: 1})
    assert admitted(bob.tunnel, bob.knows(carol).peer, good) == (good, {})


def test_a_peer_cannot_send_from_its_previous_vpn_address(wire: Any) -> None:
    alice, bob = wire.add(), wire.add()
    bob.meet(alice)
    peer = bob.knows(alice).peer
    assert admitted(bob.tunnel, peer, KINDS["udp"](ALICE, bytes(200)))[0]
    alice.address = "10.1.0.77"
    bob.meet(alice)
    assert admitted(bob.tunnel, peer, KINDS["udp"](ALICE, bytes(200))) == (None, {VpnDrop.SOURCE_MISMATCH: 1})
    assert admitted(bob.tunnel, peer, KINDS["udp"](OTHER, bytes(200)))[0]


def test_each_peer_has_its_own_cache_of_validated_packet_headers(wire: Any) -> None:
    alice, bob, carol = wire.add(), wire.add(), wire.add()
    bob.meet(alice)
    bob.meet(carol)
    good = KINDS["udp"](ALICE, bytes(200))
    assert admitted(bob.tunnel, bob.knows(alice).peer, good) == (good, {})
    assert admitted(bob.tunnel, bob.knows(carol).peer, good) == (None, {VpnDrop.SOURCE_MISMATCH: 1})


def test_the_header_validation_cache_of_a_peer_has_a_size_limit(tunnel_with_peer: Any) -> None:
    tunnel, peer = tunnel_with_peer()
    for gso_size in range(1, 3 * MAX_ADMITTED_HEADERS):
        virtio = VNET_FIELDS.pack(NEEDS_CSUM, GSO_UDP_L4, 28, gso_size, 20, 6)
        assert tunnel.admit(memoryview(bytearray(frame(ALICE, BOB, UDP, bytes(99), virtio))), peer) is not None
        assert len(peer.admitted) <= MAX_ADMITTED_HEADERS
