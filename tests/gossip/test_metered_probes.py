"""Networks in which some members are on metered links, on virtual time."""

from collections.abc import Collection
from itertools import pairwise

import pytest

from kairos_core.gossip.membership import Membership, MemberState
from kairos_core.gossip.metered_probes import metered_turn
from kairos_core.ledger.buckets import PEERS
from kairos_core.model import Address
from kairos_testing.swarm import Swarm, SwarmNode

NAT_TIMEOUT = 20.0


class NatSwarm(Swarm):
    """Each node is behind a NAT that admits only the peers to which the node has recently sent."""

    def __init__(self, seed: int, nodes: int) -> None:
        self.last_sent: dict[tuple[Address, Address], float] = {}
        self.refused = 0
        super().__init__(seed, nodes)

    def carry(self, sender: SwarmNode, datagram: bytes, destination: Address) -> None:
        self.last_sent[sender.address, destination] = self.now
        if self.now - self.last_sent.get((destination, sender.address), self.now) > NAT_TIMEOUT:
            self.refused += 1
        else:
            super().carry(sender, datagram, destination)


def announce(node: SwarmNode, metered: object) -> None:
    node.write(PEERS, str(node.peer), {"addresses": [str(node.address)], "metered": metered})


def settle(swarm: Swarm, metered: Collection[int]) -> Swarm:
    for number in metered:
        announce(swarm.nodes[number], True)
    swarm.acquaint()
    swarm.run(10)
    return swarm


def bytes_sent(swarm: Swarm, seconds: float = 100) -> list[int]:
    """Return what each node sends. Each ping has an answer of its size, so it receives as much."""
    swarm.sent.clear()
    swarm.run(seconds, step=1.0)
    return [swarm.sent[node.address] for node in swarm.nodes]


@pytest.fixture
def suspects(monkeypatch: pytest.MonkeyPatch) -> list[MemberState]:
    """The members that any node has suspected."""
    found = []
    suspect = Membership.suspect

    def record(table: Membership, member: MemberState, now: float) -> None:
        found.append(member)
        suspect(table, member, now)

    monkeypatch.setattr(Membership, "suspect", record)
    return found


@pytest.mark.parametrize("metered", [[0], [0, 1], [0, 1, 2]], ids=str)
def test_a_metered_node_has_a_fifth_of_the_traffic_whatever_its_peers_are(metered: list[int]) -> None:
    usual = bytes_sent(settle(Swarm(1, 3), []))[0]
    assert bytes_sent(settle(Swarm(1, 3), metered))[0] <= 0.22 * usual


@pytest.mark.parametrize("value", [False, "true", 1, [True]], ids=repr)
def test_a_node_returns_to_the_usual_probes_unless_its_entry_says_true(value: object) -> None:
    swarm = settle(Swarm(1, 3), [0])
    slow = bytes_sent(swarm, 30)[0]
    announce(swarm.nodes[0], value)
    assert bytes_sent(swarm, 30)[0] > 4 * slow


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(("metered", "seconds"), [([0], 9), ([0, 1, 2], 9), ([1, 2], 9), ([2], 4.5)], ids=str)
def test_a_crash_and_a_return_are_noticed(seed: int, metered: list[int], seconds: float) -> None:
    swarm = settle(Swarm(seed, 3), metered)
    swarm.run(seed)
    swarm.nodes[0].is_up = False
    assert swarm.run(seconds, swarm.know_each_other)
    swarm.run(30)
    swarm.nodes[0].is_up = True
    assert swarm.run(10, swarm.know_each_other)


def test_a_dead_peer_adds_little_to_the_traffic_of_a_metered_node() -> None:
    swarm = settle(Swarm(1, 3), [0])
    usual = bytes_sent(swarm)[0]
    swarm.nodes[1].is_up = False
    swarm.run(15)
    assert bytes_sent(swarm)[0] < 2 * usual


def test_a_partition_between_metered_nodes_heals() -> None:
    swarm = settle(Swarm(1, 4), range(4))
    swarm.part(swarm.nodes[:2], swarm.nodes[2:])
    swarm.run(60)
    swarm.nodes[0].write("values", "greeting", "hello")
    swarm.part()
    assert swarm.run(30, lambda: swarm.know_each_other() and swarm.agree())


@pytest.mark.parametrize("size", [2, 3, 6, 9, 16])
def test_the_probes_keep_every_nat_mapping_open(size: int, suspects: list[MemberState]) -> None:
    swarm = NatSwarm(1, size)
    settle(swarm, range(size))
    swarm.run(90, step=1.0)
    assert swarm.refused == 0
    assert not suspects


def test_nobody_is_suspected_among_metered_nodes_and_others(suspects: list[MemberState]) -> None:
    swarm = settle(Swarm(1, 6, latency=(0.02, 0.15)), [0, 1])
    swarm.nodes[1].skew = 47.0
    swarm.run(200, step=1.0)
    assert not suspects
    assert swarm.know_each_other()


@pytest.mark.parametrize("peers", range(1, 25))
def test_two_members_probe_each_other_before_a_nat_forgets_them(peers: int) -> None:
    starts: dict[int, tuple[int, int]] = {}
    for second in range(200):
        slow_turn = metered_turn(second, peers)
        assert slow_turn is not None
        starts.setdefault(slow_turn[0], (second, slow_turn[1]))
    for distance in range(peers):
        contacts = [second for second, probed in starts.values() if probed in (distance, peers - 1 - distance)]
        assert max(later - earlier for earlier, later in pairwise(contacts)) < NAT_TIMEOUT


def test_a_large_network_keeps_the_usual_schedule() -> None:
    assert metered_turn(0.0, 25) is None
