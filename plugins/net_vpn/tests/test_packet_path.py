"""The packet path with real sockets. A socket pair replaces a TUN device without virtio headers."""

from __future__ import annotations

import os
import random
import socket
import struct
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from kairos_net_vpn.dataplane.inbound import InboundPipeline
from kairos_net_vpn.dataplane.outbound import OutboundPipeline
from kairos_net_vpn.dataplane.relay_socket import RelaySocket
from kairos_net_vpn.dataplane.tun import Tun
from kairos_net_vpn.host.offloads import Offloads, has_aes
from kairos_net_vpn.records.datagrams import SOL_UDP, UDP_SEGMENT, Buffer, ReceiveBuffer
from kairos_net_vpn.records.drops import VpnDrop
from kairos_net_vpn.records.loss import INITIAL_LOSS, MIN_REPORT_DATAGRAMS


class NodePath:
    """One node's path: packets in at `kernel`, datagrams at `udp`."""

    def __init__(self, node: Any, allowed: Offloads) -> None:
        self.node, tunnel = node, node.tunnel
        self.udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.udp.bind(("127.0.0.1", 0))
        self.device, self.kernel = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        for each in (self.udp, self.device, self.kernel):
            each.setblocking(False)
        self.tun = Tun(self.device.fileno(), allowed, tunnel.drops)
        self.underlay = RelaySocket(self.udp, allowed, tunnel, lambda: node.wire.now)
        self.outbound = OutboundPipeline(tunnel, self.tun, self.underlay)
        self.inbound = InboundPipeline(tunnel, self.tun, self.underlay, self.outbound)

    def send(self, *packets: bytes) -> None:
        for packet in packets:
            self.kernel.send(packet)
        for _ in range(20):
            self.outbound.read(self.node.wire.now)

    def receive(self) -> list[bytes]:
        """Process the queued datagrams, and return the packets written to the TUN device."""
        for _ in range(20):
            self.inbound.read(self.node.wire.now)
        packets = []
        while True:
            try:
                packets.append(self.kernel.recv(1 << 16))
            except BlockingIOError:
                return packets

    def close(self) -> None:
        for each in (self.udp, self.device, self.kernel):
            each.close()


@pytest.fixture(params=[Offloads(), Offloads(gso=False, gro=False, aes=False)], ids=["offloads", "none"])
def paths(pair: Any, request: Any) -> Iterator[tuple[NodePath, NodePath]]:
    """Two nodes with a session that exchange records over loopback sockets."""
    one, other = (NodePath(node, request.param) for node in pair)
    for here, there in ((one, other), (other, one)):
        peer = here.node.knows(there.node).peer
        peer.uses_records, peer.endpoint, peer.chacha = True, there.udp.getsockname(), not request.param.aes
    yield one, other
    one.close()
    other.close()


class Counted:
    """Calls a function, and counts how often."""

    def __init__(self, function: Any) -> None:
        self._function = function
        self.calls = 0

    def __call__(self, *arguments: Any) -> Any:
        self.calls += 1
        return self._function(*arguments)


def test_the_first_packet_after_an_idle_period_needs_only_one_read_call(paths: Any, packet: Any) -> None:
    one, other = paths
    reads = one.tun.read, other.underlay.receive = Counted(one.tun.read), Counted(other.underlay.receive)
    wire, asked = one.node.wire, packet(one.node.address, other.node.address)
    for turn in range(1, 9):
        wire.now += 0.1
        one.kernel.send(asked)
        one.outbound.read(wire.now)
        other.inbound.read(wire.now)
        assert other.kernel.recv(1 << 16) == asked
        assert [read.calls for read in reads] == [turn, turn]


def test_the_data_plane_sends_an_immediate_reply_without_polling_again(paths: Any, packet: Any) -> None:
    one, other = paths
    wire, answer = one.node.wire, packet(other.node.address, one.node.address)
    for _ in range(3):
        wire.now += 0.1
        one.send(packet(one.node.address, other.node.address))
        other.kernel.send(answer)  # queued in advance; the kernel would do it during the write
        other.inbound.read(wire.now)
        assert one.receive() == [answer]


def test_the_tun_device_is_not_read_right_after_receiving_several_datagrams(paths: Any, packet: Any) -> None:
    one, other = paths
    other.inbound._read_at = one.node.wire.now
    one.send(*[packet(one.node.address, other.node.address)] * 3)
    read = other.tun.read = Counted(other.tun.read)
    assert len(other.receive()) == 3
    assert read.calls == 0


def test_the_read_batch_size_grows_during_a_burst_after_a_pause(paths: Any, packet: Any) -> None:
    one, other = paths
    for _ in range(2):
        one.node.wire.now += 0.1
        for _ in range(80):
            one.kernel.send(packet(one.node.address, other.node.address))
        read = one.tun.read = Counted(one.tun.read)
        for reads in (1, 2, 6, 22, 81):  # the last read is empty
            one.outbound.read(one.node.wire.now)
            assert read.calls == reads
        assert len(other.receive()) == 80


def test_packets_pass_both_ways_in_order(paths: Any, packet: Any) -> None:
    for one, other in (paths, paths[::-1]):
        sent = [packet(one.node.address, other.node.address, bytes([i]) * i * 20) for i in range(60)]
        one.send(*sent)
        assert other.receive() == sent
        assert not one.node.tunnel.drops + other.node.tunnel.drops


def test_a_packet_as_large_as_the_mtu_passes(paths: Any, packet: Any) -> None:
    one, other = paths
    sent = packet(one.node.address, other.node.address, bytes(1400))
    one.send(sent)
    assert other.receive() == [sent]


def test_packets_with_a_wrong_source_or_destination_are_counted_as_drops(paths: Any, packet: Any) -> None:
    one, other = paths
    session = one.node.knows(other.node).current
    good = packet(one.node.address, other.node.address)
    frames = [packet("10.1.0.77", other.node.address), packet(one.node.address, "10.1.0.99"), b"\x10" + bytes(40), good]
    bundle = b"".join((10 + len(each)).to_bytes(2, "little") + bytes(10) + each for each in frames)
    one.underlay.send_datagrams(session.sealer.seal_bundles([bundle], 1472, Buffer(1 << 18)), other.udp.getsockname())
    assert other.receive() == [good]
    drops = {VpnDrop.SOURCE_MISMATCH: 1, VpnDrop.NOT_OURS: 1, VpnDrop.NOT_IP: 1}
    assert other.node.tunnel.drops == drops


def test_a_datagram_updates_the_peers_endpoint_unless_it_came_through_the_tunnel(
    paths: Any, packet: Any, monkeypatch: Any
) -> None:
    one, other = paths
    peer = other.node.knows(one.node).peer
    peer.endpoint = ("203.0.113.66", 66)
    one.send(packet(one.node.address, other.node.address))
    assert len(other.receive()) == 1
    assert peer.endpoint == one.udp.getsockname()
    peer.endpoint = ("203.0.113.66", 66)
    paths_of = other.node.tunnel.paths
    monkeypatch.setattr(paths_of, "_facts", replace(paths_of._facts, loops=lambda endpoint: True))
    one.send(packet(one.node.address, other.node.address))
    assert other.receive() == []
    assert other.node.tunnel.drops == {VpnDrop.LOOPED: 1}


def test_a_datagram_for_an_expired_or_unknown_session_is_counted_as_a_drop(paths: Any, packet: Any) -> None:
    one, other = paths
    session = one.node.knows(other.node).current
    iov = session.sealer.seal_bundles([b"\x0b\0" + bytes(11)], 1472, Buffer(1 << 18))
    wire = b"".join(iov)
    other.node.wire.now += 1000
    one.udp.sendto(wire, other.udp.getsockname())
    one.udp.sendto(b"\1\2\3\4" + wire[4:], other.udp.getsockname())
    assert other.receive() == []
    assert other.node.tunnel.drops == {VpnDrop.EXPIRED: 1, VpnDrop.UNKNOWN_INDEX: 1}
    one.node.wire.now -= 1000


def bundle_of(*packets: bytes) -> bytes:
    return b"".join((10 + len(each)).to_bytes(2, "little") + bytes(10) + each for each in packets)


def test_each_datagram_of_a_cached_session_is_still_validated(paths: Any, packet: Any) -> None:
    one, other = paths
    sealer, to = one.node.knows(other.node).current.sealer, other.udp.getsockname()
    good = packet(one.node.address, other.node.address)

    def seal(plain: bytes) -> bytes:
        return bytes(sealer.seal_packets(plain))

    def carry(datagram: bytes) -> list[bytes]:
        one.udp.sendto(datagram, to)
        return list(other.receive())

    first = seal(bundle_of(good))
    assert carry(first) == [good]
    late = seal(bundle_of(good))
    for few in ([good], [good, good], [good] * 5):
        assert carry(seal(bundle_of(*few))) == few
    assert carry(late) == [good], "once, out of order"
    assert not other.node.tunnel.drops
    altered = bytearray(seal(bundle_of(good)))
    altered[40] ^= 1
    foreign = packet("10.1.0.77", other.node.address)
    for datagram, arrived, drop in (
        (first, [], VpnDrop.REPLAYED),
        (late, [], VpnDrop.REPLAYED),
        (bytes(altered), [], VpnDrop.UNSEAL),
        (first[:31], [], VpnDrop.TRUNCATED),
        (first[:32], [], VpnDrop.REPLAYED),
        (first[:10] + b"\xff" * 6 + first[16:], [], VpnDrop.REPLAYED),  # above MAX_COUNTER
        (seal(bundle_of(good) + b"\xff\0abc"), [good], VpnDrop.MALFORMED),
        (seal(b"\3\0abc"), [], VpnDrop.MALFORMED),
        (seal(bundle_of(foreign, good)), [good], VpnDrop.SOURCE_MISMATCH),
    ):
        assert carry(datagram) == arrived
        assert other.node.tunnel.drops == {drop: 1}
        other.node.tunnel.drops.clear()
    assert carry(seal(b"")) == carry(seal(bytes(2))) == []
    assert carry(seal(bundle_of(good) + bytes(9))) == [good]
    assert not other.node.tunnel.drops


def test_a_datagram_that_resembles_a_cached_one_is_still_validated(paths: Any, packet: Any) -> None:
    one, other = paths
    sealer, to = one.node.knows(other.node).current.sealer, other.udp.getsockname()

    def acknowledgement(number: int, source: str = one.node.address) -> bytes:
        return bytes(packet(source, other.node.address, bytes([number] * 32)))

    def carry(*packets: bytes) -> list[bytes]:
        one.udp.sendto(sealer.seal_packets(bundle_of(*packets)), to)
        return list(other.receive())

    for number in range(4):
        for count in (1, 2, 4):
            assert carry(*[acknowledgement(number)] * count) == [acknowledgement(number)] * count
    assert not other.node.tunnel.drops

    whole = acknowledgement(7)
    for turn in range(1, 4):
        assert carry(acknowledgement(1), acknowledgement(2, "10.1.0.77")) == [acknowledgement(1)]
        assert other.node.tunnel.drops == {VpnDrop.SOURCE_MISMATCH: turn}
        assert carry(whole, whole[:2] + (40).to_bytes(2, "big") + whole[4:]) == [
            whole, whole[:2] + (40).to_bytes(2, "big") + whole[4:40]
        ]  # fmt: skip
        longer, shorter = whole[:2] + (53).to_bytes(2, "big") + whole[4:] + b"x", whole[:2] + b"\0\x33" + whole[4:-1]
        assert carry(longer, shorter) == [longer, shorter]
        assert carry(whole, whole) == [whole, whole]
    other.node.tunnel.table.set_routes(other.node.knows(one.node).peer, frozenset())
    assert carry(whole, whole) == []
    assert other.node.tunnel.drops == {VpnDrop.SOURCE_MISMATCH: 5}


def test_two_datagrams_encrypted_together_are_not_mistaken_for_a_replay(paths: Any, packet: Any) -> None:
    """Its counter is one higher than the first bundle's, so the cached flow would mistake it for a replay."""
    one, other = paths
    sealer, good = one.node.knows(other.node).current.sealer, packet(one.node.address, other.node.address)
    for _ in range(3):
        for datagram in sealer.seal_bundles([bundle_of(good)] * 2, 1472, Buffer(1 << 18)):
            one.udp.sendto(datagram, other.udp.getsockname())
            assert other.receive() == [good]
    assert not other.node.tunnel.drops


def test_garbage_datagrams_of_any_size_are_counted_as_drops(paths: Any) -> None:
    _, other = paths
    sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with sender:
        for size in (0, 1, 3, 4, 15, 16, 17, 1472, 1473, 9000, 60000):
            sender.sendto(b"\xff" * size, other.udp.getsockname())
        sender.sendto(b"\x09\0\0\0", other.udp.getsockname())
    assert other.receive() == []
    assert other.node.tunnel.drops.total() == 12


def test_each_packet_is_delivered_once_despite_corruption_duplication_and_reordering(paths: Any, packet: Any) -> None:
    one, other = paths
    chance = random.Random(1)
    line = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with line:
        line.bind(("127.0.0.1", 0))
        line.setblocking(False)
        one.node.knows(other.node).peer.endpoint = line.getsockname()
        sent = [packet(one.node.address, other.node.address, bytes([i]) * (1392 if i % 2 else 92)) for i in range(16)]
        for each in sent:  # those of 1412 bytes take two datagrams each
            one.send(each)
        datagrams = [line.recv(1 << 16) for _ in range(24)]
        altered = [datagram[:-1] + bytes([datagram[-1] ^ 1]) for datagram in datagrams if datagram[5] == 1]
        cut = [datagram[: chance.randrange(16, len(datagram))] for datagram in datagrams if datagram[5] == 1]
        twice = datagrams * 2
        chance.shuffle(twice)
        for datagram in (*altered, *cut, *twice):
            line.sendto(datagram, other.udp.getsockname())
            arrived = other.receive()
            assert not set(arrived) - set(sent)
            for each in arrived:
                sent.remove(each)
    assert sent == []
    drops = other.node.tunnel.drops
    assert drops[VpnDrop.UNSEAL] + drops[VpnDrop.TRUNCATED] == 2 * 8
    assert drops[VpnDrop.REPLAYED] >= 8


@pytest.mark.parametrize("size", [4, 10])
def test_each_datagram_shorter_than_a_header_is_counted_as_a_drop(paths: Any, packet: Any, size: int) -> None:
    """The kernel coalesces datagrams of any size. Anyone who has seen a session index could send such a batch."""
    one, other = paths
    index = other.node.knows(one.node).current.index.to_bytes(4, "little")
    sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with sender:
        segment = [(SOL_UDP, UDP_SEGMENT, struct.pack("=H", size))]
        sender.sendmsg([index.ljust(size, b"\0") * 50], segment, 0, other.udp.getsockname())
    assert other.receive() == []
    assert other.node.tunnel.drops == {VpnDrop.UNKNOWN_KIND: 50}
    sent = packet(one.node.address, other.node.address)
    one.send(sent)
    assert other.receive() == [sent]


def test_large_datagrams_arrive_intact_after_a_batch_of_small_ones(paths: Any, packet: Any) -> None:
    one, other = paths
    sealer = one.node.knows(other.node).current.sealer
    for size, count in ((20, 3), (1300, 40), (20, 3), (1300, 40)):
        frame = bytes(10) + packet(one.node.address, other.node.address, bytes(size))
        bundles = [len(frame).to_bytes(2, "little") + frame] * count
        one.underlay.send_datagrams(sealer.seal_bundles(bundles, 1472, Buffer(1 << 18)), other.udp.getsockname())
        assert other.receive() == [frame[10:]] * count


def test_the_receiver_sends_loss_reports_while_data_flows(paths: Any, packet: Any) -> None:
    one, other = paths
    members = one.node.knows(other.node).peer.loss
    for _ in range(MIN_REPORT_DATAGRAMS + 1):
        one.send(packet(one.node.address, other.node.address))
        other.receive()
        assert one.receive() == []
    assert 0.0 < members.share < INITIAL_LOSS


def test_a_new_session_becomes_active_when_its_first_frame_arrives(wire: Any, packet: Any) -> None:
    alice, bob = wire.add(), wire.add()
    alice.meet(bob, is_eager=False)
    bob.meet(alice, is_eager=False)
    wire.lose = lambda sender, datagram: datagram[0] == 4  # the keepalive that would confirm
    alice.say(bob)
    wire.run(0.1)
    peer, session = bob.knows(alice).peer, alice.knows(bob).current
    assert peer.next is not None
    assert peer.current is None
    path = NodePath(bob, Offloads())
    frame = bytes(10) + packet(alice.address, bob.address)
    sealed = session.sealer.seal_bundles([len(frame).to_bytes(2, "little") + frame], 1472, Buffer(1 << 18))
    sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with sender:
        sender.sendto(b"".join(sealed), path.udp.getsockname())
        assert path.receive() == [frame[10:]]
    assert peer.current is not None
    assert peer.next is None
    path.close()


@pytest.mark.parametrize("size", [60, 64, 104])
@pytest.mark.parametrize("length", [520, 530, 535])
def test_a_receive_buffer_returns_the_headers_and_datagrams_that_were_sent(size: int, length: int) -> None:
    wire = os.urandom(length)
    received, sent = ReceiveBuffer.copy(wire, size), [wire[at : at + size] for at in range(0, length, size)]
    assert (received.count, received.tail) == (len(sent), len(sent[-1]))
    assert bytes(received.headers) == b"".join(each[:16] for each in sent if len(each) >= 16)
    assert [bytes(received.datagram(at)) for at in range(received.count)] == sent


@pytest.mark.parametrize(
    ("text", "has"),
    [("flags\t\t: fpu aes avx\n", True), ("Features\t: fp aes\n", True), ("flags: fpu vaes\n", False), ("", False)],
)
def test_aes_support_is_detected_from_cpuinfo(tmp_path: Path, text: str, has: bool) -> None:
    file = tmp_path / "cpuinfo"
    file.write_text(text)
    assert has_aes(file) is has
    assert has_aes(tmp_path / "missing") is False
