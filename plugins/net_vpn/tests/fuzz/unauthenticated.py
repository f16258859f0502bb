"""Fuzzes unauthenticated input: WireGuard datagrams, and lines of the control protocol.

Each datagram is a mutation of one that two nodes have exchanged. It gets valid indices and optionally a valid mac1, so
that the fuzzer need not guess hashes. No exception may be raised, no forged packet delivered, and no table may grow.
"""

from __future__ import annotations

import sys
from pathlib import Path

from choices import Choices

sys.path.insert(0, str(Path(__file__).parents[1]))

from kairos_net_vpn.dataplane import messages
from kairos_net_vpn.wireguard import spec
from kairos_net_vpn.wireguard.noise import RemoteKeys

from conftest import Wire
from kairos_core.net.rate_limit import MAX_BUCKETS


class World:
    """Two nodes with a session, and the datagrams between them."""

    def __init__(self) -> None:
        self.wire = Wire()
        self.alice, self.bob = self.wire.add(), self.wire.add()
        self.alice.meet(self.bob)
        self.bob.meet(self.alice)
        self.wire.run(1.5)
        self.alice.say(self.bob)
        self.wire.run(0.1)
        cookie = spec.COOKIE.to_bytes(4, "little") + bytes(60)
        self.known = [*dict.fromkeys(datagram for _, datagram, _ in self.wire.sent), cookie]
        self.to_bob = RemoteKeys(self.alice.local, self.bob.local.public)


def datagram_of(world: World, choices: Choices) -> bytes:
    """Return one datagram for bob as the input describes it."""
    datagram = bytearray(choices.altered(choices.pick(world.known)))
    if choices.chance():
        datagram += choices.octets(choices.below(64))
    if choices.chance():
        del datagram[choices.below(len(datagram) + 1) :]
    sessions = world.bob.tunnel.table.sessions
    if choices.chance() and len(datagram) >= 8 and sessions:
        datagram[4:8] = next(iter(sessions)).to_bytes(4, "little")
    if choices.chance() and len(datagram) > 2 * spec.MAC:
        return world.to_bob.with_macs(bytes(datagram[: -2 * spec.MAC]))
    return bytes(datagram)


def check(world: World, arrived: int) -> None:
    """Fail if the tunnel delivered a packet, or a table exceeds its limit."""
    table = world.bob.tunnel.table
    assert len(world.bob.arrived) == arrived, "a packet that nobody sealed"
    assert len(table) == 1
    assert len(table.sessions) <= 3
    assert len(table.pending) <= 1
    assert len(world.bob.tunnel._handshakes._cookie_checker._host_limits._buckets) <= MAX_BUCKETS


def send_datagrams(data: bytes) -> None:
    """Run a fuzzer input; fail if a node violates an invariant."""
    choices, world = Choices(data), World()
    arrived = len(world.bob.arrived)
    while choices:
        source = (f"203.0.113.{choices.below(256)}", 1)
        world.bob.receive(datagram_of(world, choices), source)
        if choices.chance():
            world.wire.run(choices.pick((0.05, 0.5, 3.0, 20.0, 130.0, 200.0)))
        check(world, arrived)


def send_line(line: bytes) -> None:
    """Decode a line of the control protocol. It must yield a message that can be encoded again, or raise ValueError."""
    try:
        message = messages.decode(line)
    except ValueError:
        return
    messages.encode(message)
