"""Bursts of small packets: how they are bundled into records, and what the receiver writes."""

from __future__ import annotations

import struct
import sys
from collections import Counter
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_net_vpn.dataplane.inbound import InboundPipeline
from kairos_net_vpn.dataplane.outbound import OutboundPipeline
from kairos_net_vpn.records.bundle import MAX_MERGED, bundle, bundle_tcp, find_runs, merge, split_bulk
from kairos_net_vpn.records.datagrams import HEADER_SIZE, TAG, Buffer, ReceiveBuffer
from kairos_net_vpn.records.drops import VpnDrop
from kairos_net_vpn.records.fragment_buffer import BufferPool
from kairos_net_vpn.records.opening import Opener
from kairos_net_vpn.records.reassembly import Span, count_single
from kairos_net_vpn.records.sealing import Sealer
from kairos_net_vpn.records.vnet import GSO_NONE, GSO_UDP_L4, NEEDS_CSUM, TCP, UDP, VNET_FIELDS, check_super, segment

sys.path.insert(0, str(Path(__file__).parent))
fake_devices: Any = import_module("fake_devices")
Cable, Tun = fake_devices.Cable, fake_devices.Tun
KEY = bytes(range(32))
SIZE = 1472
ROOM = SIZE - HEADER_SIZE - TAG


def udp(payload: bytes, port: int = 53, addresses: bytes = bytes((10, 1, 0, 1, 10, 1, 0, 2))) -> bytes:
    """Return a small frame as the kernel hands it over."""
    ip = bytearray(struct.pack("!BBHHHBBH", 0x45, 0, 28 + len(payload), 0, 0x4000, 64, UDP, 0) + addresses)
    ip[10:12] = (0xFFFF - sum(struct.unpack("!10H", ip)) % 0xFFFF).to_bytes(2)
    pseudo = sum(struct.unpack("!4H", addresses)) + UDP + 8 + len(payload)
    header = struct.pack("!HHHH", 1000, port, 8 + len(payload), pseudo % 0xFFFF)
    return VNET_FIELDS.pack(NEEDS_CSUM, GSO_NONE, 0, 0, 20, 6) + bytes(ip) + header + payload


def views(frames: list[bytes]) -> list[memoryview]:
    return [memoryview(bytearray(frame)) for frame in frames]


def payloads(frame: bytes | memoryview) -> list[bytes]:
    return [bytes(packet[28:]) for packet in segment(memoryview(bytearray(frame)))]


@settings(max_examples=200, deadline=None)
@given(st.lists(st.tuples(st.integers(1, 900), st.integers(0, 7)), min_size=1, max_size=64))
def test_nearly_full_datagrams_are_padded_to_full_size_except_the_last(
    packets: list[tuple[int, int]],
) -> None:
    frames = [udp(bytes([i]) * size, port) for i, (size, port) in enumerate(packets)]
    bundles = list(bundle(find_runs(views(frames)), ROOM))
    assert all(len(each) == ROOM or len(each) <= ROOM * 3 / 4 for each in bundles[:-1])
    opener = Opener(KEY, Counter(), BufferPool())
    arrived: list[bytes] = []
    for datagram in Sealer(KEY, 0xAABBCCDD, chacha=False).seal_bundles(bundles, SIZE, Buffer(1 << 18)):
        alone = ReceiveBuffer.copy(bytes(datagram), SIZE)
        for frame in opener.open_packets(alone, Span(0, 1, alone.tail)):
            arrived += payloads(frame)
    assert Counter(arrived) == Counter(payload for frame in frames for payload in payloads(frame))
    assert not opener.drops


def sealed(bundles: list[bytes]) -> bytes:
    """Return the bundles as full-size datagrams, concatenated as in one receive call."""
    sealer = Sealer(KEY, 0xAABBCCDD, chacha=False)
    return b"".join(sealer.seal_bundles([each.ljust(ROOM, b"\0") for each in bundles], SIZE, Buffer(1 << 18)))


def test_a_corrupted_datagram_does_not_affect_the_others_in_its_burst() -> None:
    opener = Opener(KEY, Counter(), BufferPool())
    bundles = list(bundle(find_runs(views([udp(bytes(700), port) for port in range(12)])), ROOM))
    wire = bytearray(sealed(bundles))
    count = len(bundles)
    assert count_single(ReceiveBuffer.copy(wire, SIZE), 0, count) == count
    assert count_single(ReceiveBuffer.copy(wire + bytes(SIZE), SIZE), 0, count + 1) == count  # ignores trailing zeros
    wire[SIZE + HEADER_SIZE] ^= 1
    frames = opener.open_packets(ReceiveBuffer.copy(wire, SIZE), Span(0, count, SIZE))
    assert len(frames) == 12 - 1
    assert opener.drops.total() == 1
    assert len(opener.open_packets(ReceiveBuffer.copy(wire, SIZE), Span(0, count, SIZE))) == 0
    assert opener.losses.opened == count - 1


def test_valid_frames_in_a_partly_malformed_datagram_are_delivered_intact() -> None:
    opener = Opener(KEY, Counter(), BufferPool())
    good, other = udp(b"good" * 9), udp(b"else" * 9)
    entry = len(good).to_bytes(2, "little")
    wire = ReceiveBuffer.copy(sealed([entry + good + b"\xff\xff", entry + other + b"\0\0"]), SIZE)
    assert [bytes(frame) for frame in opener.open_packets(wire, Span(0, 2, SIZE))] == [good, other]
    assert opener.drops == {VpnDrop.MALFORMED: 1}


@pytest.mark.parametrize(("count", "size"), [(64, 64), (60, 1350), (200, 400)])
def test_the_largest_flow_in_a_burst_is_merged_into_gso_packets(count: int, size: int) -> None:
    frames = [udp(i.to_bytes(2) * (size // 2)) for i in range(count)]
    stray = udp(b"stray", port=7)
    pieces, others = split_bulk(find_runs(views([*frames[:9], stray, *frames[9:]])), ROOM)
    assert [bytes(frame) for run in others for frame in run] == [stray]
    merged = [memoryview(bytearray(merge(piece))) for piece in pieces]
    assert all(len(piece) <= MAX_MERGED for piece in pieces)
    for each in merged:
        assert each[1] == GSO_UDP_L4
        assert check_super(each) == 38
        assert int.from_bytes(each[12:14]) == len(each) - 10
    assert [payload for each in merged for payload in payloads(each)] == [
        i.to_bytes(2) * (size // 2) for i in range(count)
    ]


def test_mixed_flows_and_small_bursts_are_not_merged_into_gso_packets() -> None:
    shared = find_runs(views([udp(bytes(400), port) for _ in range(20) for port in (1, 2)]))
    assert split_bulk(shared, ROOM) == ([], shared)
    few = find_runs(views([udp(bytes(64)) for _ in range(9)]))
    assert split_bulk(few, ROOM) == ([], few)
    lone = find_runs(views([udp(bytes(1400))]))
    assert split_bulk(lone, ROOM) == ([], lone)


class PacketPath:
    """The packet path from one node's TUN device to another node's."""

    def __init__(self, one: Any, other: Any) -> None:
        for here, there in ((one, other), (other, one)):
            here.knows(there).peer.uses_records = True
            here.knows(there).peer.datagram_size = SIZE
        self._one, self._other = one, other
        self._device, self._cable, self._kernel = Tun(), Cable(), Tun()
        self.yields = 0
        outbound: Any = OutboundPipeline(one.tunnel, self._device, self._cable, self._yield_processor)  # type: ignore[arg-type]
        answers: Any = OutboundPipeline(other.tunnel, self._kernel, Cable())  # type: ignore[arg-type]
        self.outbound = outbound
        self.inbound: Any = InboundPipeline(other.tunnel, self._kernel, self._cable, answers)  # type: ignore[arg-type]

    def _yield_processor(self) -> None:
        self.yields += 1

    def carry(self, frames: list[bytes]) -> tuple[int, list[bytes]]:
        """Send a burst of frames; return the number of send calls, and the frames written at the receiver."""
        self.outbound._expected_frames, self.outbound._read_at = len(frames), self._one.wire.now
        self._device.frames = list(frames)
        self.outbound.read(self._one.wire.now)
        for wire, size, _ in self._cable.sent:
            self._cable.coming = [(wire, min(size, len(wire)), self._one.endpoint)]
            self.inbound.read(self._other.wire.now)
        sends, written = len(self._cable.sent), self._kernel.written
        self._cable.sent, self._kernel.written = [], []
        return sends, written


def test_a_single_flow_burst_needs_one_socket_send_and_one_tun_write(pair: Any) -> None:
    path = PacketPath(*pair)
    for turn in range(3):
        sends, written = path.carry([udp(bytes([turn, i]) * 32) for i in range(64)])
        assert (sends, len(written)) == (1, 1)
        assert payloads(written[0]) == [bytes([turn, i]) * 32 for i in range(64)]
        assert path.yields == turn + 1


def test_the_sender_yields_the_cpu_only_after_a_large_single_flow_burst(pair: Any) -> None:
    path = PacketPath(*pair)
    path.carry([udp(bytes(64))])
    path.carry([udp(bytes(64)) for _ in range(9)])
    path.carry([udp(bytes(400), port) for _ in range(20) for port in (1, 2)])
    assert path.yields == 0


def acknowledgement(first: int = 0x45, protocol: int = TCP, host: int = 2, size: int = 0) -> memoryview:
    """Return an IPv4 TCP frame with `size` bytes of payload; the other arguments override header fields."""
    ip = struct.pack(
        ">BBHHHBBH4s4s", first, 0, 52 + size, 7, 0x4000, 64, protocol, 0, b"\n\1\0\1", bytes((10, 1, 0, host))
    )
    return memoryview(bytearray(VNET_FIELDS.pack(NEEDS_CSUM, GSO_NONE, 0, 0, 20, 16) + ip + bytes(32 + size)))


def test_the_fast_path_packs_tcp_acks_exactly_like_the_general_path() -> None:
    frames = [acknowledgement(), acknowledgement(), acknowledgement(size=60)]
    assert [bundle_tcp(frames, 1440)] == list(bundle(find_runs(frames), 1440))


def test_the_tcp_ack_fast_path_accepts_only_tcp_frames_for_one_host() -> None:
    one = acknowledgement()
    for other in (acknowledgement(protocol=UDP), acknowledgement(0x60), acknowledgement(host=3), one[:30]):
        assert bundle_tcp([one, other], 1440) is None
    size = 2 * (len(one) + 2)
    assert bundle_tcp([one, one], size) is not None
    assert bundle_tcp([one, one], size - 1) is None
