"""A star: each node reaches the hub, and no two others reach each other."""

from collections import Counter, deque
from contextlib import suppress
from functools import partial
from itertools import permutations
from random import Random

import pytest

from kairos_core.errors import ProtocolError
from kairos_core.gossip.callbacks import ProbeCallbacks, Send
from kairos_core.gossip.failure_detector import FailureDetector
from kairos_core.gossip.membership import Membership
from kairos_core.gossip.wire import TAG, Ack, Datagram, Ping, Probe, Reached, Updates
from kairos_core.model import Address, PeerId

HUB = 0


def sending_by(send: Send) -> ProbeCallbacks:
    def ignore(_: object) -> None:
        return None

    return ProbeCallbacks(send, ignore, ignore, ignore, digest=lambda: bytes(8), find_detour=ignore, addresses=tuple)


class Star:
    """Runs the failure detectors on virtual time. A node's number is its port."""

    def __init__(self, size: int, seed: int, useless_addresses: int = 0) -> None:
        random, self.now, self.running, self.helps = Random(seed), 0.0, set(range(size)), 0
        self.hub = HUB
        self.lost_pings = 0  # to the hub
        self._flying: deque[tuple[int, Datagram, int]] = deque()
        self._tags = [random.randbytes(TAG) for _ in range(size)]
        self._tables = [Membership(tag) for tag in self._tags]
        self._probers = [
            FailureDetector(self._tables[at], random, tag, sending_by(partial(self._send, at)), Counter())
            for at, tag in enumerate(self._tags)
        ]
        for one, other in permutations(range(size), 2):
            member, _ = self._tables[one].add(PeerId(bytes([other]) * 32), self._tags[other], [Address("node", other)])
            member.learn(Address("another LAN", 100 + number) for number in range(useless_addresses))
            self._probers[one].incarnation = 1
            self._probers[one].begin(member, 0.0)

    def run(self, seconds: int, *ignored: type[Exception]) -> set[int]:
        """Advance time, and return the counts of live nodes that any node has had meanwhile."""
        sizes = set()
        for _ in range(5 * seconds):
            self.now += 0.2
            for at in self.running:
                self._probers[at].handle_timer(self.now, self.now)
                sizes.add(self._tables[at].size)
            while self._flying:
                with suppress(*ignored):
                    self._deliver(*self._flying.popleft())
        return sizes

    def _send(self, sender: int, datagram: Datagram, to: Address) -> None:
        self.helps += isinstance(datagram, Probe)
        if self.lost_pings and isinstance(datagram, Ping) and to.port == self.hub:
            self.lost_pings -= 1
        elif self.hub in (sender, to.port) and to.port in self.running:
            self._flying.append((sender, datagram, to.port))

    def _deliver(self, sender: int, datagram: Datagram, to: int) -> None:
        prober, member, source = self._probers[to], self._tables[to].by_tag(self._tags[sender]), Address("node", sender)
        assert member is not None
        match datagram:
            case Ping():
                prober.receive_ping(member, datagram, source, self.now)
            case Ack():
                prober.receive_ack(member, datagram, source, self.now)
            case Probe():
                prober.receive_probe(datagram, source, self.now)
            case Reached():
                prober.receive_reached(datagram, self.now, member)
            case Updates(items):
                prober.receive_updates(items, self.now)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("size", [3, 10])
def test_a_member_reachable_only_through_a_third_node_is_probed_indirectly(size: int, seed: int) -> None:
    star = Star(size, seed)
    star.run(10)
    assert star.run(60) == {size}
    star.running.remove(1)
    star.run(20)
    assert star.run(10) == {size - 1}


def test_indirect_probes_of_a_dead_member_eventually_stop() -> None:
    star = Star(3, 0)
    star.run(10)
    star.running.remove(1)
    star.run(30)
    before = star.helps
    star.run(30)
    assert star.helps == before > 0


@pytest.mark.parametrize("seed", range(3))
def test_a_lost_ping_does_not_cost_the_only_working_address_of_the_hub(seed: int) -> None:
    star = Star(6, seed, useless_addresses=5)
    star.run(20)
    star.lost_pings = 1
    assert star.run(60) == {6}


@pytest.mark.parametrize("seed", range(3))
def test_members_stay_alive_after_another_node_has_become_the_hub(seed: int) -> None:
    star = Star(10, seed)
    star.run(10)
    star.hub = 1
    star.run(90, ProtocolError)  # an update may end a probe before its answer arrives
    assert star.run(60) == {10}
