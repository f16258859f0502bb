"""Small packets that share a datagram arrive unchanged, and in order within each flow."""

from __future__ import annotations

import random

from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_net_vpn.records import vnet
from kairos_net_vpn.records.bundle import bundle, find_runs
from kairos_net_vpn.records.datagrams import HEADER_SIZE, TAG, Buffer
from kairos_net_vpn.records.vnet import NO_OFFLOADS

from plugins.net_vpn.tests.reference_packets import (
    datagrams,
    opened,
    pair,
    reference_sum,
    segments,
    super_packet,
)


def udp(payload: bytes, identification: int = 0, port: int = 53) -> bytes:
    frame = super_packet(4, vnet.UDP, payload, 0xFFFF)
    frame[10 + 20 + 2 : 10 + 20 + 4] = port.to_bytes(2)
    frame[14:16] = identification.to_bytes(2)
    frame[20:22] = b"\0\0"
    frame[20:22] = (0xFFFF ^ reference_sum(bytes(frame[10:30]))).to_bytes(2)
    return bytes(frame)


def through(frames: list[bytes], size: int = 1472) -> list[bytes]:
    sealer, opener = pair()
    views = [memoryview(bytearray(frame)) for frame in frames]
    sealed = sealer.seal_bundles(list(bundle(find_runs(views), size - HEADER_SIZE - TAG)), size, Buffer(1 << 20))
    return [frame for one in datagrams(sealed) for frame in opened(opener, [one[:size]], max(size, len(one)))]


def test_small_packets_of_one_flow_share_a_header_and_arrive_in_order() -> None:
    frames = [udp(bytes([i]) * 64, i) for i in range(50)]
    arrived = through(frames)
    assert len(arrived) == 3  # 22 payloads of 64 bytes and one header in 1440
    assert [piece.payload for one in arrived for piece in segments(one)] == [bytes([i]) * 64 for i in range(50)]


@settings(max_examples=60, deadline=None)
@given(
    kinds=st.lists(st.tuples(st.integers(0, 3), st.integers(1, 1392), st.integers(1, 3)), min_size=1, max_size=20),
    size=st.sampled_from([1296, 1448, 1472, 9000]),
)
def test_mixed_small_packets_arrive_unchanged_and_in_order_within_each_flow(
    kinds: list[tuple[int, int, int]], size: int
) -> None:
    frames = []
    for kind, length, count in kinds:
        payload = random.Random(length).randbytes(length)
        one = {
            0: udp(payload, port=53),
            1: udp(payload, port=54),
            2: bytes(super_packet(4, vnet.TCP, payload[:1348], 1360)),
            3: NO_OFFLOADS + b"\x45\0" + (20 + length).to_bytes(2) + bytes(4) + b"\x40\xfd\0\0" + bytes(8) + payload,
        }[kind]
        frames += [one] * count
    arrived = through(frames, size)
    assert by_flow(arrived) == by_flow(frames)


def by_flow(frames: list[bytes]) -> dict[bytes, list[bytes]]:
    """Return packets in their order by protocol and, of UDP, ports."""
    flows: dict[bytes, list[bytes]] = {}
    for frame in frames:
        for packet in packets(frame):
            flows.setdefault(packet[9:10] + (packet[20:24] if packet[9] == vnet.UDP else b""), []).append(packet)
    return flows


def test_interleaved_flows_are_merged_into_a_few_frames() -> None:
    sizes = (64, 320, 96, 512)
    frames = [udp(bytes([turn]) * size, turn, port) for turn in range(8) for port, size in enumerate(sizes)]
    arrived = through(frames)
    assert len(arrived) <= 3 * len(sizes)
    assert by_flow(arrived) == by_flow(frames)


def test_a_change_in_packet_size_ends_the_merged_gso_packet() -> None:
    frames = [udp(bytes([i]) * size, i) for i, size in enumerate((64, 64, 40, 64, 64, 90))]
    arrived = through(frames)
    assert [len(packets(one)) for one in arrived] == [3, 2, 1]
    assert by_flow(arrived) == by_flow(frames)


def packets(frame: bytes) -> list[bytes]:
    """Return the packets of a frame, with the IPv4 identification and header checksum zeroed."""
    plain = [bytearray(packet) for packet in vnet.segment(memoryview(bytearray(frame)))]
    for packet in plain:
        packet[4:6] = packet[10:12] = b"\0\0"
    return [bytes(packet) for packet in plain]


def test_packets_that_may_be_fragmented_keep_their_ip_id_field() -> None:
    def fragmentable(identification: int) -> bytes:
        frame = bytearray(udp(bytes(64), identification))
        frame[16] = 0
        frame[20:22] = b"\0\0"
        frame[20:22] = (0xFFFF ^ reference_sum(bytes(frame[10:30]))).to_bytes(2)
        return bytes(frame)

    frames = [fragmentable(number) for number in (7, 3, 9)]
    assert through(frames) == frames
