"""Networks whose nodes are short of CPU, or whose answers are slow."""

import pytest

from kairos_core.cluster.election import rounds as election
from kairos_core.cluster.election.rounds import Rules
from kairos_core.gossip import failure_detector
from kairos_core.ledger.buckets import REPORTS
from kairos_testing.simulator.network import Conditions
from kairos_testing.simulator.scenarios import SCENARIOS
from kairos_testing.simulator.trial import play
from kairos_testing.simulator.world import World

pytestmark = pytest.mark.simulation


def start(world, count):
    rules = Rules("kairos", quorum=count // 2 + 1, nodes_to_start=count, expected=count)
    nodes = [world.add(rules) for _ in range(count)]
    world.meet_all(within=1.0)
    return nodes


def test_overloaded_machines_form_one_cluster():
    run = play(SCENARIOS["overloaded_boot"], seed=0)
    assert (run.failure, run.initialisations) == (None, 1)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("module", "name", "value", "seed"),
    [(election, "STALLED", 1.5, 0), (failure_detector, "MAX_DELAY", 0.0, 2)],  # few seeds expose the second
    ids=["rounds time out", "late answers are dropped"],
)
def test_the_overload_scenario_fails_with_timeouts_that_are_too_short(monkeypatch, module, name, value, seed):
    monkeypatch.setattr(module, name, value)
    assert "after the last fault" in play(SCENARIOS["overloaded_boot"], seed).failure.reason


def test_nodes_that_take_seconds_to_answer_still_count_as_alive_and_elect_a_master():
    world = World(seed=1, latency=(1.0, 1.5))
    nodes = start(world, 5)
    world.settle(120.0)
    for _ in range(120):
        world.run(until=world.now + 0.5)
        assert [node.gossip.membership.size for node in nodes] == [5] * 5


def test_failure_detection_speeds_up_again_after_a_slow_period():
    world = World(seed=1, latency=(1.0, 1.5))
    *nodes, victim = start(world, 5)
    world.settle(120.0)
    world.network.conditions = Conditions((0.001, 0.02))
    world.run(until=world.now + 40.0)
    victim.crash()
    world.run(until=world.now + 5.0)
    assert [node.gossip.membership.size for node in nodes] == [4] * 4


def test_a_node_does_not_republish_its_status_for_each_machine_that_joins():
    world = World(seed=1)
    rules = Rules("kairos", quorum=16, nodes_to_start=30, expected=30)
    first, reports = world.add(rules), set()
    for joined in range(2, 30):
        world.meet(world.add(rules), [first], within=0.0)
        world.run(until=world.now + 0.3)
        if joined > 14:
            reports.add(first.get(REPORTS, str(first.peer)).value)
    assert len(reports) <= 2
    world.run(until=world.now + 10.0)
    assert first.get(REPORTS, str(first.peer)).content["message"].startswith("29 of 30 nodes")
