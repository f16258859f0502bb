"""Switching between a direct path and a relay server, on virtual time."""

from __future__ import annotations

import heapq
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from kairos_net_vpn.peers.peer import PeerState

sys.path.insert(0, str(Path(__file__).parent))
meshes: Any = import_module("meshes")


class Relayed:
    """Two hosts that can also reach each other through a relay server, which is faster than their direct path."""

    def __init__(self, wire: Any, packet: Any) -> None:
        self.is_up = True
        self.net = meshes.Mesh(wire, packet, 2)
        self._wire, self._direct = wire, wire.carry
        wire.carry = self._carry

    def _carry(self, sender: Any, datagram: bytes, destination: Any) -> None:
        if not destination[0].startswith("127.77."):
            self._direct(sender, datagram, destination)
        elif self.is_up:
            [other] = (host.node for host in self.net.hosts if self.detour(host) == destination)
            source = f"127.77.0.{sender.number}", 7000
            heapq.heappush(
                self._wire._flying,
                (self._wire.now + 0.001, next(self._wire._order), datagram, source, other.endpoint),
            )

    def detour(self, host: Any) -> tuple[str, int]:
        return f"127.77.0.{host.node.number}", 7000

    def meet(self) -> None:
        one, other = self.net.hosts
        for host, peer in ((one, other), (other, one)):
            candidates = peer.node.endpoint, self.detour(peer)
            state = PeerState(peer.node.local.public, candidates, peer.node.addresses, True, records=True)
            host.node.tunnel.set_peer(state, self._wire.now)
            host.node.flush()


@pytest.fixture
def relayed(wire: Any, packet: Any) -> Iterator[Relayed]:
    made = Relayed(wire, packet)
    yield made
    for host in made.net.hosts:
        host.reader.close()
        host.writer.close()


def test_a_relay_server_is_used_when_there_is_no_direct_path(relayed: Relayed) -> None:
    one, other = relayed.net.hosts
    relayed.net.part(one, other)
    relayed.meet()
    relayed.net.wire.run(2)
    assert relayed.net.talks(one, other)
    assert relayed.net.talks(other, one, 20)
    assert (one.way_to(other), other.way_to(one)) == (relayed.detour(other), relayed.detour(one))
    assert one.node.tunnel.paths.reflexive_endpoints() == ()


def test_a_direct_path_replaces_a_relay_server_even_if_the_relay_is_faster(relayed: Relayed) -> None:
    one, other = relayed.net.hosts
    relayed.net.part(one, other)
    relayed.meet()
    relayed.net.wire.run(2)
    assert relayed.net.talks(one, other)
    relayed.net.open()
    assert relayed.net.talks(one, other, 4)
    for _ in range(10):
        assert (one.way_to(other), other.way_to(one)) == (other.node.endpoint, one.node.endpoint)
        assert relayed.net.talks(one, other, 2)
        assert relayed.net.talks(other, one, 2)


def test_a_relay_server_takes_over_within_four_seconds_when_the_direct_path_fails(relayed: Relayed) -> None:
    one, other = relayed.net.hosts
    relayed.meet()
    relayed.net.wire.run(2)
    assert relayed.net.talks(one, other)
    assert one.way_to(other) == other.node.endpoint
    relayed.net.part(one, other)
    assert relayed.net.talks(one, other, 3)
    assert one.way_to(other) == relayed.detour(other)


def test_traffic_resumes_when_the_relay_server_recovers(relayed: Relayed) -> None:
    one, other = relayed.net.hosts
    relayed.net.part(one, other)
    relayed.meet()
    relayed.net.wire.run(2)
    assert relayed.net.talks(one, other)
    relayed.is_up = False
    assert not relayed.net.talks(one, other, 20)
    relayed.is_up = True
    assert relayed.net.talks(one, other, 5)
