"""The node under attack: the real packet path with a fake TUN device and socket, on virtual time.

The members `alice` and `carol` may be malicious, alone or together. `dave` is honest, and must never be affected.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Iterable
from ipaddress import ip_address, ip_network
from typing import Any
from unittest.mock import patch

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from frames import check_frame, is_made_of
from kairos_net_vpn.dataplane import tun
from kairos_net_vpn.dataplane.inbound import InboundPipeline
from kairos_net_vpn.dataplane.outbound import OutboundPipeline
from kairos_net_vpn.dataplane.relay_socket import RelaySocket
from kairos_net_vpn.dataplane.tunnel import Tunnel
from kairos_net_vpn.host.offloads import Offloads
from kairos_net_vpn.host.prefixes import Inside
from kairos_net_vpn.peers.endpoints import Endpoints
from kairos_net_vpn.peers.handshakes import Environment
from kairos_net_vpn.peers.path import MAX_PINGS, Via
from kairos_net_vpn.peers.path_selection import UnderlayFacts
from kairos_net_vpn.peers.peer import Endpoint, Peer, PeerState, Session
from kairos_net_vpn.records.control_frames import MAX_TEXT
from kairos_net_vpn.records.datagrams import Buffer
from kairos_net_vpn.records.fragment_buffer import GROUP_BUFFER_SIZE, BufferPool
from kairos_net_vpn.records.headers import PACKETS
from kairos_net_vpn.records.reassembly import MAX_WAITING
from kairos_net_vpn.records.reorder_buffer import MAX_HELD_FRAMES
from kairos_net_vpn.records.timers import NEVER
from kairos_net_vpn.records.vnet import MAX_GSO_PACKETS, NO_OFFLOADS
from kairos_net_vpn.wireguard.noise import LocalKeys, SessionKeys
from kairos_net_vpn.wireguard.spec import Timing
from kernel import Device, Port
from member import BEHIND, SESSIONS, Head, Member

from kairos_core.net.rate_limit import MAX_BUCKETS

OFFERED = ip_network("172.16.0.0/12")
"""The subnet behind the victim, if it has one."""
STALE = b"\xc5\x3a\x91\x7e\x08\xd2"
"""The marker that fills the victim's buffers. It represents another peer's data, and must never be output."""
ALICE, CAROL, DAVE = MEMBERS = tuple(Member(number) for number in (1, 2, 3))
LOCAL = LocalKeys(X25519PrivateKey.from_private_bytes(bytes([9]) * 32), bytes(32))
NOWHERE = 1 << 30
"""An unused file descriptor number; writes go to `Device` instead."""
SLACK = 4096
"""Bytes that the victim may send beyond what it received, for its own handshakes and reports."""


class StaleBuffers(BufferPool):
    """A buffer pool whose buffers always contain stale data."""

    __slots__ = ()

    def take(self) -> Buffer:
        buffer = super().take()
        _make_stale(buffer.octets)
        return buffer


def _make_stale(memory: memoryview) -> None:
    memory[:] = (STALE * (len(memory) // len(STALE) + 1))[: len(memory)]


class Victim:
    """A node with three peers. `check` asserts its invariants."""

    outbound_path: OutboundPipeline | None = None

    def __init__(
        self, *, vnet: bool = True, offloads: bool = True, behind: bool = False, relayed: bool = False
    ) -> None:
        self.now, self.behind, self.vnet = 1000.0, behind, vnet
        self.addresses = frozenset(ip_address(text).packed for text in ("10.1.0.9", "fd00::9"))
        self.tunnel = self._tunnel()
        self.tunnel._buffers = StaleBuffers()
        self.port: Any = Port()
        self.device = Device()
        allowed = Offloads()
        with patch.object(tun, "FileIO", self.device.file):
            self.tun = tun.Tun(NOWHERE, allowed, self.tunnel.drops)
        self.tun.vnet, self.tun.tso, self.tun.uso = vnet, vnet and offloads, vnet and offloads
        self.underlay = RelaySocket(self.port, allowed, self.tunnel, lambda: self.now)
        self.outbound = self._outbound()
        self.inbound = InboundPipeline(self.tunnel, self.tun, self.underlay, self.outbound)
        for stale in (self.tunnel._buffers.opened, self.inbound._wire.octets):
            _make_stale(stale)
        for member in MEMBERS:
            self._meet(member)
        if relayed:
            self.peer(ALICE).endpoint = Via(CAROL.local.public, ALICE.local.public)
        self.reached: set[str] = set()
        """The code paths that an input reached, to verify that the harness does not reject everything."""
        self.heard_of_dave = self.received = self.answered = 0
        self.written = self.allowed = 0
        """Frames written to the device so far, and their cumulative limit, since some frames are held for a while."""

    def _tunnel(self) -> Tunnel:
        endpoints = Endpoints(socket.AF_INET)
        routes = (OFFERED,) if self.behind else ()
        inside = Inside(self.addresses, (ip_network("10.1.0.0/24"), ip_network("fd00::/64")), routes, 7000)
        return Tunnel(
            LOCAL,
            inside=inside,
            mtu=1420,
            timing=Timing(),
            environment=Environment(random.Random(1).randbytes, lambda: 1.7e9 + self.now, endpoints.host_of),
            facts=UnderlayFacts(
                headers=endpoints.header_size,
                describe=endpoints.format,
                loops=lambda endpoint: inside.holds(endpoints.address_of(endpoint)),
            ),
        )

    def _outbound(self) -> OutboundPipeline:
        """Return an outbound path that reuses the last victim's buffers, since allocating 8 MB would dominate the run
        time."""
        outbound = Victim.outbound_path
        if outbound is None:
            outbound = Victim.outbound_path = OutboundPipeline(self.tunnel, self.tun, self.underlay)
        outbound._tunnel, outbound._tun, outbound._underlay = self.tunnel, self.tun, self.underlay
        outbound._outbound_flows, outbound._hosts = self.tunnel.flows.outbound, self.tunnel.flows.hosts
        return outbound

    def _meet(self, member: Member) -> None:
        member.forget()
        routes = (BEHIND,) if self.behind and member is ALICE else ()
        state = PeerState(member.local.public, (member.endpoint,), member.addresses, True, routes, records=True)
        self.tunnel.set_peer(state, self.now)
        self.tunnel.take_outbox()
        peer = self.peer(member)
        peer.endpoint = member.endpoint
        for number in range(SESSIONS):
            keys = SessionKeys(bytes(32), member.keys[number], number + 1)
            session = Session(peer, keys, index=member.indices[number], is_initiator=number == 1, now=self.now)
            if number == SESSIONS - 1:
                self.tunnel.table.add_next(session)
            else:
                self.tunnel._handshakes.confirm(session, self.now)

    def peer(self, member: Member) -> Peer:
        peer = self.tunnel.table.find(member.local.public)
        assert peer is not None
        return peer

    # -- input

    def receive(self, wire: bytes, size: int, source: Endpoint) -> None:
        """Handle one receive call: datagrams of `size` bytes, the last of which may be shorter."""
        assert len(wire) <= 65535
        self.port.waiting.append((wire, max(1, size), source))
        before, sent = len(self.device.frames), len(self.port.sent)
        self._act(lambda: self.inbound.read(self.now))
        datagrams = -(-len(wire) // max(1, size))
        self.written += len(self.device.frames) - before
        self.allowed += max(MAX_GSO_PACKETS, len(wire)) * max(1, datagrams)
        assert self.written <= self.allowed, "more than all that came can stand for"
        self.received += len(wire)
        for length, endpoint in self.port.sent[sent:]:
            self.answered += length
            self.reached.add("answered" if endpoint == source else "relayed")
        assert self.answered <= 2 * self.received + SLACK, "it amplifies"

    def receive_each(self, datagrams: Iterable[bytes], source: Endpoint) -> None:
        for datagram in datagrams:
            self.receive(datagram, len(datagram), source)

    def say(self, member: Member) -> None:
        """Send the member a small packet."""
        addresses = ip_address("10.1.0.9").packed + ip_address(f"10.1.0.{member.number}").packed
        packet = b"\x45\0\0\x1b\0\0\0\0\x40\xfd\0\0" + addresses + b"payload"
        self._act(lambda: self.outbound._send_frames([memoryview(bytearray(NO_OFFLOADS + packet))], self.now))

    def wait(self, seconds: float) -> None:
        self.now += seconds
        if self.tunnel.wake <= self.now:
            self._act(lambda: self.tunnel.handle_timer(self.now))
        if self.inbound.feedback.wake <= self.now:
            self._act(lambda: self.inbound.feedback.handle_timer(self.now))

    def _act(self, action: Any) -> None:
        with patch.object(tun, "os", self.device):
            action()
            self.underlay.flush(self.tunnel.take_outbox())

    # -- invariants

    def check(self) -> None:
        """Fail if a forbidden frame was delivered, or a table or buffer exceeds its limit."""
        for frame in self.device.frames:
            self._check_frame(frame)
            self.reached.add("super-packets" if self.vnet and frame[1] else "packets")
        self.device.frames.clear()
        self.port.sent.clear()
        self._check_bounds()

    def _check_frame(self, frame: bytes) -> None:
        whole = frame if self.vnet else NO_OFFLOADS + frame
        source, destination = check_frame(whole)
        assert destination in self.addresses or (self.behind and ip_address(destination) in OFFERED), "not ours"
        senders = [member for member in MEMBERS if member.owns(source, behind=self.behind)]
        assert senders, "nobody owns its source"
        assert STALE not in frame, "what lay in a buffer"
        assert not self.tun.tso or is_made_of(whole, senders[0].sealed), "nobody sealed this"

    def _check_bounds(self) -> None:
        table = self.tunnel.table
        assert len(table) == len(MEMBERS)
        assert len(table.sessions) <= SESSIONS * len(MEMBERS)
        assert len(table.pending) <= len(MEMBERS)
        assert len(self.tunnel.relaying._quota._buckets) <= MAX_BUCKETS
        assert all(len(text) <= MAX_TEXT for text in self.tunnel.paths.reflexive.values())
        for peer in table:
            assert len(peer.path.pings) <= MAX_PINGS
        buffers = list(self.tunnel._buffers._spare)
        for session in table.sessions.values():
            opener = session._opener
            if opener is not None:
                assert not opener.control_frames
                groups = opener.waiting.values()
                assert len(groups) <= MAX_WAITING
                assert all(len(fragments.buffer.octets) == GROUP_BUFFER_SIZE for fragments in groups)
                assert len(opener.held) <= MAX_HELD_FRAMES
                assert not opener.held or self.inbound.feedback.wake < NEVER
                buffers += [fragments.buffer for fragments in groups]
                buffers += [held.buffer for held in opener.held if held.buffer is not None]
                assert len(opener.reassembler.recovered) <= MAX_WAITING
                assert len(opener.reassembler.undecided) <= MAX_WAITING
        assert len(set(map(id, buffers))) == len(buffers), "two use one buffer"

    def check_dave(self) -> None:
        """Fail if the honest member was affected, or can no longer deliver packets."""
        peer = self.peer(DAVE)
        assert peer.endpoint == DAVE.endpoint
        if not (peer.current and self.tunnel._handshakes.has_session(peer, self.now)):
            return
        self.heard_of_dave += 1
        addresses = ip_address("10.1.0.3").packed + ip_address("10.1.0.9").packed
        packet = b"\x45\0\0\x18\0\0\0\0\x40\xfd\0\0" + addresses + self.heard_of_dave.to_bytes(4)
        entry = (len(packet) + 10).to_bytes(2, "little") + NO_OFFLOADS + packet
        self.device.frames.clear()
        self.receive_each(DAVE.seal_true(1, Head(PACKETS), entry, 1456), DAVE.endpoint)
        assert [frame[-len(packet) :] for frame in self.device.frames] == [packet]
