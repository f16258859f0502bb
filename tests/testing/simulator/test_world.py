"""The simulator's virtual time, network faults and determinism."""

import pytest

from kairos_core.cluster.election.rounds import Rules
from kairos_testing.simulator import Conditions, SimulatedNode, Violation, World

RULES = Rules("kairos", quorum=2, nodes_to_start=2, expected=2)


def pair(seed: int = 1) -> tuple[World, SimulatedNode, SimulatedNode]:
    world = World(seed)
    one, other = world.add(RULES), world.add(RULES)
    return world, one, other


def test_simulated_events_run_in_time_order_and_then_in_scheduling_order() -> None:
    world, seen = World(1), []
    for when, name in ((2.0, "late"), (1.0, "first"), (1.0, "second")):
        world.at(when, lambda name=name: seen.append((world.now, name)))
    world.run(until=1.5)
    assert (seen, world.now) == ([(1.0, "first"), (1.0, "second")], 1.5)
    world.run(until=3.0)
    assert seen[2:] == [(2.0, "late")]


def test_an_event_scheduled_in_the_past_runs_now() -> None:
    world, seen = World(1), []
    world.run(until=5.0)
    world.at(1.0, lambda: seen.append(world.now))
    world.run(until=5.0)
    assert seen == [5.0]


def test_the_trace_hash_is_equal_for_one_seed_and_differs_between_seeds() -> None:
    def fingerprint(seed: int) -> str:
        world, *_ = pair(seed)
        world.meet_all(within=1.0)
        world.run(until=3.0)
        return world.fingerprint

    assert fingerprint(1) == fingerprint(1) != fingerprint(2)


def test_a_partition_drops_packets_in_both_directions_but_a_blocked_link_in_one() -> None:
    world, one, other = pair()
    world.part([one], [other])
    assert not world.network.carries(one.address, other.address)
    assert not world.network.connects(one.address, other.address)
    world.heal()
    world.block([one], [other])
    assert not world.network.carries(one.address, other.address)
    assert world.network.carries(other.address, one.address)
    assert not world.network.connects(one.address, other.address), "a stream needs both ways"


def test_the_simulated_network_loses_and_duplicates_datagrams() -> None:
    world, one, other = pair()
    world.network.conditions = Conditions(loss=1.0)
    assert world.network.arrivals(one.address, other.address) == []
    world.network.conditions = Conditions(duplicates=1.0)
    delays = world.network.arrivals(one.address, other.address)
    assert len(delays) == 2
    assert min(delays) > 0.0


def test_a_simulated_crash_cancels_the_timers_of_a_node() -> None:
    world, one, _ = pair()
    seen: list[str] = []
    one.later(1.0, lambda: seen.append("planned in the first life"))
    one.later(3.0, lambda: seen.append("too late"))
    world.run(until=2.0)
    one.crash()
    one.boot()
    one.later(2.0, lambda: seen.append("planned in the second life"))
    world.run(until=5.0)
    assert seen == ["planned in the first life", "planned in the second life"]


def test_waiting_for_convergence_times_out_with_the_reason() -> None:
    world, *_ = pair()
    with pytest.raises(Violation, match=r"^3 s after the last fault, the ledgers differ"):
        world.settle(3.0)
    world.meet_all(within=0.1)
    assert world.settle(30.0) < 10.0


def test_a_lost_ledger_value_violates_an_invariant() -> None:
    world, one, other = pair()
    world.meet_all(within=0.1)
    world.write(one, "colour", "blue")
    world.settle(30.0)
    other.publish("values", "colour", "red")
    with pytest.raises(Violation, match=r"values/colour of node-0 is lost"):
        world.settle(3.0)


def test_a_simulated_crash_can_lose_the_last_disk_write_and_no_other() -> None:
    world, one, _ = pair()
    world.meet_all(within=0.1)
    world.settle(30.0)
    one.crash(loses_last_save=True)
    assert one.disk.durable != one.durable
    kept = one.disk.durable
    one.disk.forget_last_save()
    assert one.disk.durable == kept
