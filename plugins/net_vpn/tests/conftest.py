"""Fixtures: tunnels connected by a simulated network, with virtual time."""

from __future__ import annotations

import heapq
import itertools
import random
from collections.abc import Callable, Iterator
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from kairos_net_vpn.dataplane.tunnel import Tunnel
from kairos_net_vpn.host.prefixes import Inside
from kairos_net_vpn.peers.handshakes import Environment
from kairos_net_vpn.peers.path_selection import UnderlayFacts
from kairos_net_vpn.peers.peer import Endpoint, PeerState
from kairos_net_vpn.records.vnet import NO_OFFLOADS
from kairos_net_vpn.wireguard.noise import LocalKeys
from kairos_net_vpn.wireguard.spec import Timing

PSK = bytes(range(32))
SUBNETS = (ip_network("10.1.0.0/24"), ip_network("fd00::/64"))


def ipv4(source: str, destination: str, payload: bytes = b"payload") -> bytes:
    """Return an IPv4 packet (protocol 253, for tests by RFC 3692)."""
    length = (20 + len(payload)).to_bytes(2)
    addresses = IPv4Address(source).packed + IPv4Address(destination).packed
    return b"\x45\0" + length + b"\0\0\0\0\x40\xfd\0\0" + addresses + payload


def ipv6(source: str, destination: str, payload: bytes = b"payload") -> bytes:
    """Return an IPv6 packet (next header 253, as above)."""
    addresses = IPv6Address(source).packed + IPv6Address(destination).packed
    return b"\x60\0\0\0" + len(payload).to_bytes(2) + b"\xfd\x40" + addresses + payload


class Node:
    """A tunnel, its endpoint on the simulated network, and the packets that it delivered."""

    def __init__(self, wire: Wire, number: int, psk: bytes, timing: Timing) -> None:
        self.wire, self.number = wire, number
        self.address, self.ipv6 = f"10.1.0.{number}", f"fd00::{number}"
        self.endpoint: Endpoint = (f"192.0.2.{number}", 7000)
        self.arrived: list[bytes] = []
        self.forwards: tuple[str, ...] = ()
        self.local = LocalKeys(X25519PrivateKey.from_private_bytes(bytes([number]) * 32), psk)
        self.timing = timing
        self.clock = 0.0  # the error of its wall clock, in seconds
        self.restart()

    def restart(self) -> None:
        """Discard all state, as a restarted process does."""
        self.tunnel = Tunnel(
            self.local,
            inside=Inside(self.addresses, SUBNETS, tuple(map(ip_network, self.forwards))),
            mtu=1420,
            timing=self.timing,
            environment=Environment(self.wire.random.randbytes, lambda: 1.7e9 + self.wire.now + self.clock),
            facts=UnderlayFacts(
                loops=lambda endpoint: str(endpoint[0]).startswith("10.1.0."),
                is_detour=lambda endpoint: str(endpoint[0]).startswith("127.77."),
            ),
        )

    @property
    def addresses(self) -> frozenset[bytes]:
        return frozenset(ip_address(text).packed for text in (self.address, self.ipv6))

    def meet(self, other: Node, *, is_eager: bool = True, at: Endpoint | None = None, **more: Any) -> None:
        state = PeerState(other.local.public, (at or other.endpoint,), other.addresses, is_eager, **more)
        self.tunnel.set_peer(state, self.wire.now)
        self.flush()

    def send(self, packet: bytes) -> bytes | None:
        """Send a packet through the tunnel; return the datagram, or None if the packet was queued or dropped."""
        now, datagram = self.wire.now, None
        session = self.tunnel.find_outbound_session(memoryview(bytearray(NO_OFFLOADS + packet)), now)
        if session is not None:
            datagram = session.seal(packet)
            self.tunnel.count_sent(session, len(datagram), now)
            self.wire.carry(self, datagram, session.peer.endpoint)
        self.flush()
        return datagram

    def say(self, other: Node, payload: bytes = b"payload") -> bytes | None:
        return self.send(ipv4(self.address, other.address, payload))

    def receive(self, datagram: bytes, source: Endpoint) -> None:
        packet = self.tunnel.receive(datagram, source, self.wire.now)
        if packet is not None:
            self.arrived.append(packet)
        self.flush()

    def flush(self) -> None:
        for datagram, endpoint in self.tunnel.take_outbox():
            self.wire.carry(self, datagram, endpoint)

    def knows(self, other: Node) -> SimpleNamespace:
        """Return this node's peer entry for the other node, with its current session and endpoint."""
        peer = self.tunnel.table.find(other.local.public)
        assert peer is not None
        return SimpleNamespace(peer=peer, current=peer.current, endpoint=peer.endpoint)


class Wire:
    """A simulated network: delivers datagrams after `delay` seconds unless `lose` returns True, and runs the timers."""

    def __init__(self) -> None:
        self.now = 100.0
        self.delay = 0.01
        self.random = random.Random(1)
        self.nodes: list[Node] = []
        self.sent: list[tuple[int, bytes, Endpoint]] = []
        self.lose: Callable[[Node, bytes], bool] = lambda sender, datagram: False
        self._flying: list[tuple[float, int, bytes, Endpoint, Endpoint]] = []
        self._order = itertools.count()

    def add(self, psk: bytes = PSK, timing: Timing | None = None) -> Node:
        node = Node(self, len(self.nodes) + 1, psk, timing or Timing())
        self.nodes.append(node)
        return node

    def carry(self, sender: Node, datagram: bytes, destination: Endpoint) -> None:
        self.sent.append((sender.number, datagram, destination))
        if not self.lose(sender, datagram):
            flight = (self.now + self.delay, next(self._order), datagram, sender.endpoint, destination)
            heapq.heappush(self._flying, flight)

    def run(self, seconds: float) -> None:
        """Let this much virtual time pass."""
        end = self.now + seconds
        while (due := self._next_due()) <= end:
            self.now = max(self.now, due)
            while self._flying and self._flying[0][0] <= self.now:
                _, _, datagram, source, destination = heapq.heappop(self._flying)
                for node in self.nodes:
                    if node.endpoint == destination:
                        node.receive(datagram, source)
            for node in self.nodes:
                if node.tunnel.wake <= self.now:
                    node.tunnel.handle_timer(self.now)
                    node.flush()
        self.now = end

    def _next_due(self) -> float:
        arrival = self._flying[0][0] if self._flying else float("inf")
        return min(arrival, *(node.tunnel.wake for node in self.nodes))

    def count(self, kind: int) -> int:
        """Return how many datagrams of a type were sent."""
        return sum(1 for _, datagram, _ in self.sent if datagram[0] == kind)


@pytest.fixture
def wire() -> Iterator[Wire]:
    """A simulated network. After the test, checks that no tunnel has leaked a session index."""
    wire = Wire()
    yield wire
    for node in wire.nodes:
        table = node.tunnel.table
        held = {session.index for peer in table for session in peer.sessions()}
        assert table.sessions.keys() == held
        assert table.pending.keys() == {peer.pending.index for peer in table if peer.pending}


@pytest.fixture
def pair(wire: Wire) -> tuple[Node, Node]:
    """Two nodes that are peers and have a session."""
    alice, bob = wire.add(), wire.add()
    alice.meet(bob)
    bob.meet(alice)
    wire.run(1.5)
    return alice, bob


@pytest.fixture
def packet() -> Callable[..., bytes]:
    return ipv4


@pytest.fixture
def packet6() -> Callable[..., bytes]:
    return ipv6
