"""Regression tests for the consistency anomalies of EdgeVPN's ledger, one test each."""

from ipaddress import IPv4Address, IPv4Network

import pytest

from kairos_core.cluster.addresses import leases
from kairos_core.cluster.election.rounds import Rules
from kairos_core.ledger.buckets import LEASES
from kairos_core.ledger.entry import LEASE
from kairos_testing.simulator import World
from kairos_testing.swarm import Swarm

pytestmark = pytest.mark.simulation

POOL = IPv4Network("10.1.0.0/24")


def settled(nodes: int, seed: int = 1) -> Swarm:
    swarm = Swarm(seed, nodes)
    swarm.acquaint()
    swarm.run(3.0, step=0.5)
    return swarm


def reads(swarm: Swarm, key: str) -> set[object]:
    return {node.reads("values", key) for node in swarm.nodes}


def test_1_concurrent_writers_lose_no_entries() -> None:
    swarm = settled(6)
    for number, node in enumerate(swarm.nodes):
        for n in range(5):
            node.write("values", f"{number}/{n}", n)
    assert swarm.run(5.0, swarm.agree)
    assert all(reads(swarm, f"{number}/{n}") == {n} for number in range(6) for n in range(5))


def test_2_writes_from_the_less_active_side_of_a_partition_survive_reconnection() -> None:
    swarm = settled(6)
    swarm.part(swarm.nodes[:3], swarm.nodes[3:])
    swarm.nodes[0].write("values", "quiet", "one write")
    for n in range(200):
        swarm.nodes[5].write("values", f"busy-{n % 50}", n)
    swarm.run(20.0, step=0.5)
    swarm.part()
    assert swarm.run(15.0, swarm.agree)
    assert reads(swarm, "quiet") == {"one write"}
    assert reads(swarm, "busy-49") == {199}


def test_3_a_deletion_is_not_undone_by_concurrent_writes_to_other_keys() -> None:
    swarm = settled(6)
    swarm.nodes[0].write("values", "doomed", "here")
    swarm.run(2.0)
    swarm.part(swarm.nodes[:3], swarm.nodes[3:])
    swarm.nodes[0].write("values", "doomed", None)
    for n in range(30):
        swarm.nodes[5].write("values", f"other-{n}", n)
    swarm.run(20.0, step=0.5)
    swarm.part()
    assert swarm.run(15.0, swarm.agree)
    assert reads(swarm, "doomed") == {None}
    assert reads(swarm, "other-29") == {29}


def test_4_only_one_node_keeps_an_address_leased_on_both_sides_of_a_partition() -> None:
    swarm = settled(6)
    swarm.part(swarm.nodes[:3], swarm.nodes[3:])
    for node in (swarm.nodes[0], swarm.nodes[5]):
        node.write(LEASES, f"10.1.0.7/{node.peer}", {"renewals": 0})
    swarm.run(15.0, step=0.5)
    swarm.part()
    assert swarm.run(15.0, lambda: swarm.agree() and swarm.know_each_other())
    holders = {
        leases.holders(leases.read_claims(node.ledger.read(node.unix_now())), POOL)[IPv4Address("10.1.0.7")]
        for node in swarm.nodes
    }
    assert len(holders) == 1
    assert holders <= {swarm.nodes[0].peer, swarm.nodes[5].peer}


def test_5_a_later_write_wins_even_if_the_earlier_writers_clock_was_ahead() -> None:
    swarm = settled(5)
    swarm.nodes[0].skew = 590.0
    swarm.nodes[0].write("values", "owner", "the fast clock")
    swarm.run(2.0)
    swarm.nodes[1].write("values", "owner", "a right clock, later")
    assert swarm.run(5.0, swarm.agree)
    assert reads(swarm, "owner") == {"a right clock, later"}, "causal order must win over wall clocks"


def test_6_a_deleted_entry_does_not_return_after_its_tombstone_expires() -> None:
    swarm = settled(4)
    old, place = (
        swarm.nodes[3],
        ("reports", str(swarm.nodes[0].peer)),
    )  # not an archived bucket: those keep their tombstones
    swarm.nodes[0].write(*place, "here")
    swarm.run(2.0)
    old.is_up = False
    swarm.nodes[0].write(*place, None)
    swarm.run(2.0)
    for node in swarm.nodes:
        node.skew = LEASE + 10.0
    for node in swarm.up():
        node.gossip.expire(node.unix_now())
    assert all(len(node.ledger) < 4 for node in swarm.up()), "the tombstone has expired, like all old entries"
    old.is_up = True
    old.flush()
    swarm.meet(old, swarm.nodes[0])
    swarm.run(10.0, step=0.5)
    assert {node.reads(*place) for node in swarm.nodes} == {None}
    assert sum(node.gossip.drops["expired"] for node in swarm.up()) > 0, "it was offered, and refused"


def test_7_two_sides_of_a_partition_never_elect_two_first_masters() -> None:
    for seed in range(5):
        world = World(seed)
        nodes = [world.add(Rules("kairos", quorum=3, nodes_to_start=2)) for _ in range(5)]
        world.part(nodes[:2], nodes[2:])
        world.meet_all(within=2.0)
        world.run(until=40.0)
        world.heal()
        world.meet_all(within=2.0)
        world.run(until=80.0)
        assert len(world.initialised) == 1, f"seed {seed}"


def test_8_an_entry_dated_a_year_ahead_does_not_override_later_writes() -> None:
    swarm = settled(5)
    ahead = swarm.nodes[0]
    ahead.skew = 365 * 86_400.0
    short_id = ahead.write("values", "answer", "from the future")
    ahead.skew = 0.0  # so that its datagrams can be read: the entry alone is from the future
    raw = ahead.ledger.find(short_id).raw
    for node in swarm.nodes[1:]:
        node.gossip.take_entries([raw], swarm.now, node.unix_now(), sender=ahead.peer)
    swarm.nodes[1].write("values", "answer", 42)
    swarm.run(5.0, step=0.5)
    assert {node.reads("values", "answer") for node in swarm.nodes[1:]} == {42}
    assert all(node.gossip.drops["ahead"] for node in swarm.nodes[1:])
