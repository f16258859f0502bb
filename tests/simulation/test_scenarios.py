"""Runs many seeds of every scenario, with different seeds for each commit.

A failure is reported with its trace and the command that replays it.
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from kairos_core.cluster.election.rounds import Rules
from kairos_testing.simulator.absent import DAY, advance_clocks
from kairos_testing.simulator.scenario import AGREE
from kairos_testing.simulator.scenarios import SCENARIOS, big_network
from kairos_testing.simulator.trial import TrialReport, play, run_trial
from kairos_testing.simulator.world import World

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

HEAVY = 100
"""Scenarios of this weight or more are too slow to run with many seeds."""
ORDINARY = sorted(name for name, scenario in SCENARIOS.items() if scenario.weight < HEAVY)


def describe(report: TrialReport) -> str:
    return "\n".join(
        "\n".join([f"{failure.scenario}: {failure.reason}", *failure.trace[-12:], f"replay: {failure.replay}"])
        for failure in report.failures[:3]
    )


@pytest.mark.parametrize("name", ORDINARY)
def test_every_simulation_run_keeps_the_invariants_and_converges(name: str, commit_seeds: range) -> None:
    report = run_trial({name: commit_seeds}, jobs=1)  # other batches run in parallel
    assert not report.failures, describe(report)
    assert report.tallies[name].seeds == len(commit_seeds)
    assert report.tallies[name].initialised == len(commit_seeds), "each run should end with a cluster"


@pytest.mark.parametrize("machines", [40, pytest.param(100, marks=pytest.mark.thorough)])
def test_many_machines_join_through_a_few_known_peers(machines: int) -> None:
    world = World(seed=1)
    big_network(world, machines)
    assert len(world.watch.initialisations) == 1


@pytest.mark.parametrize(
    ("name", "seed"),
    [
        ("skewed_clocks", 841),  # a peer entry was signed while the clock was wrong, and never renewed
        ("skewed_clocks", 230753299),  # a master's entry expires in the step that changes the saved state
        ("departures", 268420142),  # the first master crashes before it has saved its role assignments
        ("departures", 42429435),  # a node restarts after uninstalling Kubernetes, before it has left
        ("new_generations", 203313621),  # a partitioned node sees its former master request the generation after next
        ("restores", 76),  # a second order for the same generation arrives while an old master is being removed
        ("moves_and_growth", 51),  # a former master is promoted again, and its old tokens are still in the ledger
        ("restores", 675),  # an old master restarts while it is being removed
        ("long_absences", 303),  # two nodes that joined after the proposal expired form a quorum
        ("long_absences", 247372948),  # the author of a value goes offline within a minute after a partition
        ("restart_storm", 247372977),  # a restarted worker has the join token, and the same report as before
        ("replacements", 55816126),  # no master knows the successor yet
        ("unequal_machines", 13),  # a repaired machine restarts, and has not heard the first master yet
    ],
)
def test_seeds_that_once_failed_now_pass(name: str, seed: int) -> None:
    run = play(SCENARIOS[name], seed)
    assert run.failure is None, f"{run.failure.reason}\nreplay: {run.failure.replay}"


def test_a_renewed_older_value_is_corrected_at_once_but_once_per_housekeeping() -> None:
    world, place = World(seed=0), ("values", "colour")
    stale, author = (world.add(Rules("kairos", quorum=2)) for _ in range(2))
    world.meet_all(within=1.0)
    world.settle(AGREE)
    stale.publish(*place, "old")
    old = stale.ledger.held(*place)
    world.run(until=world.now + 2.0)
    world.part([stale], [author])
    author.publish(*place, "new")

    def after_a_renewal() -> str:
        world.run(until=world.now + 1.0)
        renewal = stale.ledger.write(stale.replica.gossip.identity, old, author.unix_now()).entry
        author.tick()
        author.replica.take_entries([renewal.raw], stale.peer)
        author.flush()
        return author.ledger.held(*place).content

    assert [after_a_renewal(), after_a_renewal()] == ["new", "old"]
    author.replica.keep_house()
    assert (author.ledger.held(*place).content, after_a_renewal()) == ("new", "new")


@pytest.mark.parametrize("seed", range(3))
def test_the_election_result_persists_after_all_its_voters_are_gone(seed: int) -> None:
    world, rules = World(seed=seed), Rules("kairos", quorum=2)
    founders = [world.add(rules) for _ in range(3)]
    world.meet_all(within=1.0)
    world.settle(AGREE)
    decision = founders[0].actions.decision
    assert decision is not None
    for gone in [*sorted(founders, key=lambda node: node.peer != decision.init), None]:
        if gone is not None:
            gone.crash()
        advance_clocks(world, 1.1 * DAY)
        newcomer = world.add(rules)
        world.meet(newcomer, world.up()[:-1], within=1.0)
        world.run(until=world.now + 5.0)
        assert newcomer.actions.decision == decision


@pytest.mark.parametrize(
    "name",
    ["restart_storm", "lossy", "wiped_disk", "new_generations", "two_clusters_meet", "forged_entries", "long_absences"],
)
def test_a_random_seed_gives_the_same_simulation_run_in_every_process(name: str) -> None:
    command = [sys.executable, "-m", "kairos_testing.simulator", "--scenario", name, "--seed", "5"]
    outputs = {
        subprocess.run(
            command, env={**os.environ, "PYTHONHASHSEED": hash_seed}, capture_output=True, text=True, check=False
        ).stdout.partition("fingerprint ")[2][:16]
        for hash_seed in ("1", "2")
    }
    assert len(outputs) == 1
    assert outputs != {""}


@pytest.mark.parametrize("seed", [237181233, 237181270])
def test_a_new_generation_forms_a_cluster_after_the_elected_master_loses_its_disk(seed: int) -> None:
    run = play(SCENARIOS["wiped_disk"], seed)
    assert (run.failure, run.initialisations) == (None, 1)
