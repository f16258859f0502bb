"""Regression tests for records from a malicious member, or from a non-member that has seen a session index.

The member encrypts invalid content with valid keys. The test harness is in fuzz/victim.py.
"""

from __future__ import annotations

import sys
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from kairos_net_vpn.records import control_frames, vnet
from kairos_net_vpn.records.control_frames import RelayFrame
from kairos_net_vpn.records.datagrams import HEADER_SIZE, MAX_DATAGRAMS, TAG
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.headers import CONTROL, LAST, PACKETS, SUPER
from kairos_net_vpn.records.sealing import MAX_GROUP
from kairos_net_vpn.records.vnet import GSO_ECN, GSO_TCPV4, GSO_TCPV6, GSO_UDP_L4, NEEDS_CSUM, NO_OFFLOADS, check_super

sys.path.insert(0, str(Path(__file__).parent / "fuzz"))
victims: Any = import_module("victim")
members: Any = import_module("member")
ALICE, CAROL, Head = victims.ALICE, victims.CAROL, members.Head


def entry(frame: bytes) -> bytes:
    return len(frame).to_bytes(2, "little") + frame


def virtio(flags: int, kind: int, gso_size: int, start: int, offset: int) -> bytes:
    return vnet.VNET_FIELDS.pack(flags, kind, 0, gso_size, start, offset)


def tcp(packet: Any, payload: bytes) -> bytes:
    """Return a TCP packet from alice to the victim, with a TCP header of 20 bytes."""
    whole = bytearray(packet("10.1.0.1", "10.1.0.9", bytes(12) + b"\x50\x10" + bytes(6) + payload))
    whole[9] = vnet.TCP
    return bytes(whole)


# -- non-members


@pytest.mark.parametrize("size", range(1, 17))
@pytest.mark.parametrize("count", [2, 64])
def test_each_datagram_shorter_than_a_header_is_counted_as_a_drop(size: int, count: int) -> None:
    victim = victims.Victim()
    wire = ALICE.indices[1].to_bytes(4, "little").ljust(size, b"\1")[:size] * count
    victim.receive(wire, size, ("203.0.113.1", 1))
    victim.receive(wire[:-1], size, ("203.0.113.1", 1))
    assert victim.tunnel.drops.total() == count + -(-(len(wire) - 1) // size)
    victim.check_dave()


@pytest.mark.parametrize("size", [1296, 1472, 9000, 20000, 32000])
def test_valid_datagrams_of_any_size_are_accepted(packet: Any, size: int) -> None:
    victim = victims.Victim()
    frame = entry(NO_OFFLOADS + packet("10.1.0.1", "10.1.0.9", bytes(size - 64)))
    sealed = [ALICE.seal_true(1, Head(PACKETS), frame, 32700)[0] for _ in range(2)]
    victim.receive(b"".join(sealed), size, ALICE.endpoint)
    assert len(sealed[0]) == size
    assert len(victim.device.frames) == 2


def test_a_batch_of_small_datagrams_does_not_affect_a_later_batch_of_large_ones(packet: Any) -> None:
    victim = victims.Victim()
    small = entry(NO_OFFLOADS + packet("10.1.0.1", "10.1.0.9"))
    sealed = [ALICE.seal_true(1, Head(PACKETS), small, 1456)[0] for _ in range(3)]
    victim.receive(b"".join(sealed), len(sealed[0]), ALICE.endpoint)
    large = entry(NO_OFFLOADS + packet("10.1.0.3", "10.1.0.9", bytes(1400)))
    sealed = [victims.DAVE.seal_true(1, Head(PACKETS), large, 1456)[0] for _ in range(44)]
    victim.receive(b"".join(sealed), len(sealed[0]), victims.DAVE.endpoint)
    assert len(victim.device.frames) == 3 + 44
    victim.check()


# -- members


@pytest.mark.parametrize("version", [0x40, 0x45, 0x60])
@pytest.mark.parametrize("size", range(1, 20))
def test_a_packet_too_short_for_an_ip_header_is_refused(version: int, size: int) -> None:
    victim = victims.Victim()
    frame = NO_OFFLOADS + bytes([version]).ljust(size, b"\x0a")
    victim.receive_each(ALICE.seal_true(1, Head(PACKETS), entry(frame), 1456), ALICE.endpoint)
    assert victim.device.frames == []
    assert victim.tunnel.drops == {VpnDrop.NOT_IP: 1}
    victim.check_dave()


@pytest.mark.parametrize("vnet_header", [True, False])
@pytest.mark.parametrize(("start", "offset"), [(0, 12), (0, 16), (12, 0), (19, 0), (20, 1000), (0xFFFF, 0xFFFF)])
def test_a_checksum_offset_outside_the_packet_is_rejected(
    packet: Any, vnet_header: bool, start: int, offset: int
) -> None:
    victim = victims.Victim(vnet=vnet_header)
    frame = virtio(NEEDS_CSUM, 0, 0, start, offset) + packet("10.1.0.1", "10.1.0.9")
    victim.receive_each(ALICE.seal_true(1, Head(PACKETS), entry(frame), 1456), ALICE.endpoint)
    assert victim.device.frames == []
    assert victim.tunnel.drops == {VpnDrop.MALFORMED: 1}
    assert victim.peer(ALICE).refused == 1


@pytest.mark.parametrize("kind", [2, 3, GSO_TCPV6, GSO_UDP_L4, GSO_UDP_L4 | GSO_ECN, 0x7F, 0xFF])
def test_a_gso_packet_bundled_with_small_packets_is_still_validated(packet: Any, kind: int) -> None:
    victim = victims.Victim()
    right = virtio(NEEDS_CSUM, GSO_TCPV4, 10, 20, 16) + tcp(packet, bytes(40))
    wrong = right[:1] + bytes([kind]) + right[2:]
    victim.receive_each(ALICE.seal_true(1, Head(PACKETS), entry(right) + entry(wrong), 1456), ALICE.endpoint)
    assert victim.device.frames == [right]
    assert victim.tunnel.drops == {VpnDrop.MALFORMED: 1}


def test_a_gso_packet_is_validated_after_its_padding_is_removed(packet: Any) -> None:
    victim = victims.Victim()
    short = bytearray(tcp(packet, bytes(40)))
    short[2:4] = (30).to_bytes(2)
    frame = virtio(NEEDS_CSUM, GSO_TCPV4, 10, 20, 16) + short
    victim.receive_each(ALICE.seal_true(1, Head(SUPER | LAST), frame, 1456), ALICE.endpoint)
    assert victim.device.frames == []
    assert victim.tunnel.drops == {VpnDrop.MALFORMED: 1}


@pytest.mark.parametrize(("at", "byte"), [(10, 0x55), (10, 0x35), (10, 0x44), (10, 0x65), (19, vnet.UDP)])
def test_a_malformed_part_of_a_gso_packet_is_dropped_without_a_crash(packet: Any, at: int, byte: int) -> None:
    """The headers of a slice must be corrected, and writing to a missing header would crash the data plane."""
    frame = bytearray(virtio(NEEDS_CSUM, GSO_TCPV4, 10, 20, 16) + tcp(packet, bytes(40)))
    assert check_super(memoryview(frame)) == 50
    frame[at] = byte
    victim = victims.Victim()
    victim.receive_each(ALICE.seal_true(1, Head(SUPER, group=1, stride=1000), bytes(frame), 1456), ALICE.endpoint)
    assert victim.device.frames == []
    assert victim.tunnel.drops == {VpnDrop.MALFORMED: 1}
    victim.check_dave()


def test_a_gso_packet_too_large_for_the_ip_length_field_is_rejected(packet: Any) -> None:
    frame = virtio(NEEDS_CSUM, GSO_TCPV4, 10, 20, 16) + tcp(packet, bytes(40))
    largest = bytearray(frame.ljust(vnet.MAX_FRAME, b"\0"))
    assert check_super(memoryview(largest)) == 50
    with pytest.raises(Refused):
        check_super(memoryview(largest + b"\0"))


@pytest.mark.parametrize("stride", [1441, 5000, 60000])
def test_a_partly_lost_gso_packet_cannot_leak_old_buffer_content(packet: Any, stride: int) -> None:
    victim = victims.Victim()
    whole = bytearray(virtio(NEEDS_CSUM, GSO_TCPV4, 1360, 20, 16) + tcp(packet, bytes(1440 - 50)))
    whole[12:14] = (len(whole) - 10 + stride).to_bytes(2)
    head = Head(SUPER, stride=stride)
    sealed = ALICE.seal(1, head, bytes(whole), 1456)
    sealed += ALICE.seal(1, replace(head, kind=SUPER | LAST, group=1), bytes(whole), 1456)
    victim.receive(b"".join(sealed), 1472, ALICE.endpoint)
    assert victim.device.frames == []
    assert victim.tunnel.drops == {VpnDrop.MALFORMED: 1}


def test_fragmenting_a_message_does_not_bypass_its_size_limit() -> None:
    """Each fragment is within the limit, but a relay would forward more than fits in a group."""
    victim = victims.Victim()
    plain = control_frames.encode_relay_frame(
        control_frames.RELAY,
        RelayFrame(CAROL.local.public, 1472, bytes(MAX_GROUP + 1 - TAG - control_frames.RELAY_HEADER)),
    )
    first, second = ALICE.seal(1, Head(CONTROL, members=2), plain, 40000)
    victim.receive_each([first, second], ALICE.endpoint)
    assert victim.tunnel.drops == {VpnDrop.MALFORMED: 1}
    assert victim.port.sent == []
    victim.check()


@pytest.mark.parametrize("alone", [True, False])
def test_an_oversized_last_fragment_does_not_disturb_the_receiver(packet: Any, alone: bool) -> None:
    """With a cached template, fragments are copied into place before they are authenticated."""
    victim = victims.Victim()
    frame = virtio(NEEDS_CSUM, GSO_TCPV4, 1360, 20, 16) + tcp(packet, bytes(64000))
    for _ in range(2):
        parts = ALICE.seal_true(1, Head(SUPER | LAST, stride=8000), frame, 8928)
        victim.receive(b"".join(parts), 8944, ALICE.endpoint)
    assert len(victim.device.frames) == 2
    parts = ALICE.seal_true(1, Head(SUPER | LAST, stride=8000), frame, 8928)
    longer = parts[-1].ljust(8944, b"x")
    assert len(parts[:-1]) * 8944 + len(longer) > MAX_GROUP + HEADER_SIZE * len(parts)
    for wire in [[longer], [*parts[1:-1], longer]][alone:]:
        victim.receive(b"".join(wire), 8944, ALICE.endpoint)
    victim.receive(b"".join(parts[1:]), 8944, ALICE.endpoint)
    victim.receive(parts[0], 8944, ALICE.endpoint)
    victim.check()
    victim.check_dave()


@pytest.mark.parametrize("kind", [control_frames.RELAY, control_frames.RELAYED])
def test_a_relay_frame_with_too_many_datagrams_is_rejected(kind: int) -> None:
    """Each datagram is compared with the following ones, so 3,800 in one frame would take seconds."""
    victim = victims.Victim()
    for count, drops in ((MAX_DATAGRAMS, 0), (MAX_DATAGRAMS + 1, 1)):
        relayed = RelayFrame(CAROL.local.public, 100, bytes(100 * count))
        plain = control_frames.encode_relay_frame(kind, relayed)
        victim.receive_each(ALICE.seal_true(1, Head(CONTROL), plain, 60000), ALICE.endpoint)
        assert victim.tunnel.drops[VpnDrop.MALFORMED] == drops


def test_a_very_large_batch_of_received_datagrams_is_delivered_completely() -> None:
    """The kernel may coalesce more than MAX_DATAGRAMS datagrams into one receive call."""
    victim = victims.Victim()
    frame = NO_OFFLOADS + b"\x45\0\0\x14" + bytes(4) + b"\x40\xfd\0\0" + b"\x0a\1\0\1\x0a\1\0\x09"
    for _ in range(2):
        sealed = [ALICE.seal_true(1, Head(PACKETS), entry(frame), 1456)[0] for _ in range(MAX_DATAGRAMS + 72)]
        victim.receive(b"".join(sealed), HEADER_SIZE + len(entry(frame)) + TAG, ALICE.endpoint)
    assert len(victim.device.frames) == 2 * (MAX_DATAGRAMS + 72)
