"""The flow cache: a cached flow gives the same result as the slow path, and expires in time."""

from __future__ import annotations

import struct
import sys
from importlib import import_module
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_net_vpn.dataplane.inbound import InboundPipeline
from kairos_net_vpn.dataplane.outbound import OutboundPipeline
from kairos_net_vpn.peers.flow_cache import MAX_FLOWS, FlowKey, InboundFlow, flow_key
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.layout import RecordLayout
from kairos_net_vpn.records.sealing import Sealer
from kairos_net_vpn.records.vnet import GSO_TCPV4, GSO_TCPV6, GSO_UDP_L4, NEEDS_CSUM, TCP, UDP, VNET_FIELDS
from kairos_net_vpn.wireguard.spec import Timing

sys.path.insert(0, str(Path(__file__).parent))
sealing: Any = import_module("sealing")
fake_devices: Any = import_module("fake_devices")
Cable, Tun = fake_devices.Cable, fake_devices.Tun
KEY = bytes(range(32))


def tcp(length: int, options: int = 0) -> bytes:
    """Return a super-packet of TCP over IPv4, with this much payload and bytes of options."""
    ip = struct.pack("!BBHHHBBHII", 0x45, 0, 40 + options + length, 0, 0x4000, 64, TCP, 0, 1, 2)
    header = bytes(12) + bytes([(5 + options // 4) << 4, 0x10]) + bytes(6 + options)
    return VNET_FIELDS.pack(NEEDS_CSUM, GSO_TCPV4, 0, 1360, 20, 16) + ip + header + b"T" * length


def udp(length: int, gso_size: int = 100) -> bytes:
    ip = struct.pack("!BBHHHBBHII", 0x45, 0, 28 + length, 0, 0x4000, 64, UDP, 0, 1, 2)
    return VNET_FIELDS.pack(NEEDS_CSUM, GSO_UDP_L4, 0, gso_size, 20, 6) + ip + bytes(8) + b"U" * length


def tcp6(length: int, options: int = 0) -> bytes:
    ip = b"\x60\0\0\0" + (20 + options + length).to_bytes(2) + bytes([TCP, 64]) + bytes(32)
    header = bytes(12) + bytes([(5 + options // 4) << 4, 0x10]) + bytes(6 + options)
    return VNET_FIELDS.pack(NEEDS_CSUM, GSO_TCPV6, 0, 1340, 40, 16) + ip + header + b"6" * length


FRAMES = st.one_of(
    st.builds(tcp, st.sampled_from([100, 5000, 58000]), st.sampled_from([0, 12, 20])),
    st.builds(udp, st.sampled_from([300, 6400, 58000]), st.sampled_from([99, 100, 1400])),
    st.builds(tcp6, st.sampled_from([100, 5000, 58000]), st.sampled_from([0, 12])),
)


class CachingSealer:
    """Seals frames by cached layouts, as the packet path does."""

    def __init__(self, counter: int = 0) -> None:
        self.sealer = Sealer(KEY, 0xAABBCCDD, chacha=False)
        self.sealer.counter = counter
        self._buffers = sealing.SendBuffers()
        self._layouts: dict[tuple[FlowKey, int, int], RecordLayout] = {}

    def seal(self, frame: bytes, size: int, members: int) -> bytes:
        octets = memoryview(bytearray(frame))
        key = (flow_key(octets, len(frame)), size, members)
        layout = self._layouts.get(key) or self.sealer.layout(octets, size, members)
        if frame[10] == 0x45:
            self._layouts[key] = layout
        return bytes(self._buffers.seal_as(self.sealer, frame, layout))


@settings(max_examples=100, deadline=None)
@given(
    st.lists(st.tuples(FRAMES, st.sampled_from([1304, 1472]), st.sampled_from([1, 8, 64])), min_size=1, max_size=12),
    st.sampled_from([0, 0xFFFF_FFF0]),
)
def test_encryption_gives_the_same_output_with_and_without_the_layout_cache(
    records: list[tuple[bytes, int, int]], counter: int
) -> None:
    sealer = CachingSealer(counter)
    for _ in range(2):
        for frame, size, members in records:
            fresh = CachingSealer(sealer.sealer.counter)
            assert sealer.seal(frame, size, members) == fresh.seal(frame, size, members)
            assert sealer.sealer.counter == fresh.sealer.counter


def test_a_malformed_gso_packet_is_rejected_although_a_similar_one_is_cached() -> None:
    sealer, good = CachingSealer(), tcp(5000)
    sealer.seal(good, 1472, 8)
    for place, value in ((0, 0), (1, 9), (4, 0), (6, 21), (19, UDP), (42, 0x40)):
        altered = bytearray(good)
        altered[place : place + 2] = bytes([value, 0]) if place == 4 else bytes([value, altered[place + 1]])
        with pytest.raises(Refused):
            sealer.seal(bytes(altered), 1472, 8)


def test_a_packet_that_needs_too_many_datagrams_is_refused_every_time() -> None:
    sealer = CachingSealer()
    frame = udp(60000, 600)  # one packet in each datagram, with headers: 101 of 720 bytes, 200 of 700
    assert sealer.seal(frame, 720, 1)
    for _ in range(2):
        before = sealer.sealer.counter
        with pytest.raises(Refused):
            sealer.seal(udp(60000, 300), 400, 1)
        assert sealer.sealer.counter == before


class Stream:
    """Sends super-packets between two real tunnels, with fake system calls."""

    def __init__(self, one: Any, other: Any) -> None:
        self.one, self.other = one, other
        for here, there in ((one, other), (other, one)):
            peer = here.knows(there).peer
            peer.uses_records, peer.datagram_size, peer.loss.members = True, 1472, 64
        self.device, self.kernel, self.cable, self.answers = Tun(), Tun(), Cable(), Cable()
        self.outbound: Any = OutboundPipeline(one.tunnel, self.device, self.cable)  # type: ignore[arg-type]
        back: Any = OutboundPipeline(other.tunnel, Tun(), self.answers)  # type: ignore[arg-type]
        self.inbound: Any = InboundPipeline(other.tunnel, self.kernel, self.answers, back)  # type: ignore[arg-type]

    def frame(self, number: int, length: int = 58000) -> bytes:
        """Return a super-packet from one node to the other, marked with `number`."""
        addresses = ip_address(self.one.address).packed + ip_address(self.other.address).packed
        frame = bytearray(tcp(length))
        frame[22:30] = addresses
        frame[-1] = number
        return bytes(frame)

    def send(self, number: int, length: int = 58000) -> Any:
        """Send a super-packet; return its destination, or None if it was not sent."""
        self.device.frames = [self.frame(number, length)]
        self.cable.sent.clear()
        self.outbound.read(self.one.wire.now)
        return self.cable.sent[0][2] if self.cable.sent else None

    def carry(self, number: int, length: int = 58000, source: Any = None) -> bool:
        """Send a super-packet to the other node; return True if it arrived unchanged."""
        self.send(number, length)
        self.kernel.written.clear()
        for wire, size, _ in self.cable.sent:
            self.deliver(wire, size, source)
        return self.kernel.written == [self.frame(number, length)]

    def deliver(self, wire: bytes | bytearray | memoryview, size: int, source: Any = None) -> None:
        """Let the other node receive datagrams of one size."""
        self.answers.coming = [(bytes(wire), size, source or self.one.endpoint)]
        self.inbound.read(self.other.wire.now)

    @property
    def inbound_flows(self) -> dict[Any, InboundFlow]:
        return self.other.tunnel.flows.inbound


@pytest.fixture
def stream(pair: Any) -> Stream:
    stream = Stream(*pair)
    for number in range(4):
        assert stream.carry(number)
    return stream


def test_a_stream_uses_the_flow_cache_at_both_ends(stream: Stream, monkeypatch: pytest.MonkeyPatch) -> None:
    assert len(stream.one.tunnel.flows.outbound) == 1
    assert len(stream.inbound_flows) == 1
    monkeypatch.setattr(stream.outbound, "_find_flow", None)
    monkeypatch.setattr(stream.inbound, "_receive_many", None)
    monkeypatch.setattr(stream.inbound, "_admit_and_write", None)
    for number in range(40):
        assert stream.carry(number)
    peer = stream.other.knows(stream.one).peer
    assert peer.received > 44 * 58000
    assert peer.path.received_at == stream.other.wire.now
    assert not stream.one.tunnel.drops + stream.other.tunnel.drops


def test_a_cached_flow_accepts_a_late_packet_exactly_once(stream: Stream, monkeypatch: pytest.MonkeyPatch) -> None:
    stream.send(1)
    wire, size, _ = stream.cable.sent[0]
    with monkeypatch.context() as patch:
        patch.setattr(stream.inbound, "_receive_many", None)
        assert stream.carry(2)
        assert stream.carry(3)
    for arrived, drops in (([stream.frame(1)], {}), ([], {VpnDrop.REPLAYED: 1})):
        stream.kernel.written.clear()
        stream.deliver(wire, size)
        assert stream.kernel.written == arrived
        assert stream.other.tunnel.drops == drops


def test_outbound_traffic_counts_as_a_stream_only_after_a_gso_packet(stream: Stream) -> None:
    stream.send(1)
    assert stream.outbound.is_streaming
    stream.outbound.read(stream.one.wire.now)  # nothing is left
    assert not stream.outbound.is_streaming


def test_the_flow_cache_is_bounded_with_many_packet_sizes(stream: Stream) -> None:
    for length in range(50000, 50000 + 3 * MAX_FLOWS):
        assert stream.carry(1, length)
        assert stream.carry(2, length)
        assert 0 < len(stream.one.tunnel.flows.outbound) <= MAX_FLOWS
        assert len(stream.inbound_flows) <= MAX_FLOWS


def test_a_cached_flow_adapts_when_the_peers_endpoint_or_datagram_size_changes(stream: Stream) -> None:
    peer = stream.one.knows(stream.other).peer
    peer.endpoint = ("198.51.100.7", 7000)
    assert stream.send(1) == peer.endpoint
    peer.datagram_size = 1304
    assert stream.carry(2)
    assert stream.cable.sent[0][1] == 1304
    peer.loss.members = 8
    assert stream.carry(3)
    assert {wire[5] for wire, _, _ in stream.cable.sent} == {8}
    peer.endpoint = None
    assert stream.send(4) is None
    assert stream.one.tunnel.drops == {VpnDrop.NO_ENDPOINT: 1}


def test_a_cached_flow_stops_sending_when_the_peers_vpn_address_is_removed(stream: Stream) -> None:
    peer = stream.one.knows(stream.other).peer
    stream.one.tunnel.table.set_routes(peer, frozenset())
    assert stream.send(1) is None
    assert stream.one.tunnel.drops == {VpnDrop.NO_ROUTE: 1}


def test_a_cached_flow_rejects_packets_after_the_peers_vpn_address_is_removed(stream: Stream) -> None:
    stream.other.tunnel.table.set_routes(stream.other.knows(stream.one).peer, frozenset())
    assert not stream.carry(1)
    assert stream.kernel.written == []
    assert stream.other.tunnel.drops == {VpnDrop.SOURCE_MISMATCH: 1}


def test_a_cached_flow_updates_the_endpoint_of_a_roaming_peer(stream: Stream) -> None:
    moved = ("198.51.100.9", 7000)
    assert stream.carry(1, source=moved)
    assert stream.other.knows(stream.one).peer.endpoint == moved


def test_an_expired_session_neither_sends_nor_receives_packets(stream: Stream) -> None:
    wire = stream.one.wire
    session = stream.one.knows(stream.other).current
    wire.now = session.born + Timing().reject_after
    assert stream.send(1) is None
    wire.now = session.born + Timing().reject_after - 0.001
    stream.send(2)
    (sent,) = stream.cable.sent
    wire.now += 0.002
    stream.kernel.written.clear()
    stream.deliver(sent[0], sent[1])
    assert stream.kernel.written == []
    assert stream.other.tunnel.drops == {VpnDrop.EXPIRED: 1}


def test_the_initiator_renews_the_session_on_time_while_a_flow_is_cached(stream: Stream) -> None:
    for one, other in ((stream.one, stream.other), (stream.other, stream.one)):
        if one.knows(other).current.is_initiator:
            way = Stream(one, other)
            one.wire.now = one.knows(other).current.born + Timing().rekey_after + 0.001
            one.tunnel.take_outbox()
            way.send(1)
            assert [datagram[0] for datagram, _ in one.tunnel.take_outbox()] == [1]


@pytest.mark.parametrize("place", [0, 4, 5, 6, 7, 8, 10, 16, 100, 1472, 1480, 30000, -1])
def test_a_cached_flow_drops_a_tampered_packet_and_accepts_the_next(stream: Stream, place: int) -> None:
    stream.send(1)
    (sent,) = stream.cable.sent
    wire = bytearray(sent[0])
    wire[place] ^= 1
    stream.kernel.written.clear()
    stream.deliver(wire, sent[1])
    assert stream.kernel.written == []
    assert stream.other.tunnel.drops.total() + len(stream.other.knows(stream.one).current.opener.waiting) > 0
    assert stream.carry(2) or place >= 1472  # the next record may be held for the incomplete group


def test_a_cached_flow_delivers_a_duplicated_packet_only_once(stream: Stream) -> None:
    assert stream.carry(1)
    (sent,) = stream.cable.sent
    stream.kernel.written.clear()
    stream.deliver(sent[0], sent[1])
    assert stream.kernel.written == []
    assert stream.other.tunnel.drops[VpnDrop.REPLAYED] > 0


def test_a_forbidden_frame_is_dropped_although_its_flow_is_cached(stream: Stream) -> None:
    for place, value in ((22, 77), (29, 99), (19, UDP), (13, 1), (42, 0x60)):
        frame = bytearray(stream.frame(1))
        frame[place] = value
        session = stream.one.knows(stream.other).current
        layout = session.sealer.layout(memoryview(bytearray(stream.frame(1))), 1472, 64)
        wire = sealing.SendBuffers().seal_as(session.sealer, frame, layout)
        stream.kernel.written.clear()
        stream.deliver(wire, 1472)
        if place == 42:  # a longer header, less payload
            assert stream.kernel.written == [bytes(frame)]
        else:
            assert bytes(frame) not in stream.kernel.written
