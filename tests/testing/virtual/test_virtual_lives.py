"""Lives of a cluster in virtual time. `./run lifecycle --virtual` plays more."""

import asyncio
from unittest import mock

import pytest

from kairos_testing.lifecycle import Move, foreign_files, generate, lasting_faults, neighbour
from kairos_testing.lifecycle.conditions import draw_conditions
from kairos_testing.lifecycle.runner import play_in
from kairos_testing.lifecycle.sequence import without
from kairos_testing.lifecycle.steps import STEPS
from kairos_testing.lifecycle.virtual import NEEDS_A_KERNEL, new_world, play_virtual
from kairos_testing.virtual import VirtualRunner

pytestmark = [
    pytest.mark.simulation,
    pytest.mark.timeout(2400),  # beside the system tests, a life may get a sixth of a CPU
]


def moves(text):
    return [Move.parse(word) for word in text.split()]


def test_a_seed_gives_the_same_trace_in_another_interpreter_and_another_timing_does_not(runner):
    life = moves("image-push:1+partition volume-fetch:1 access:1 restore-elsewhere:1+power-cut")
    first = play_virtual(runner, 1, life)
    assert not first.failure, first.describe()
    with VirtualRunner() as other:
        again = play_virtual(other, 1, life)
    assert (again.trace, again.transcript) == (first.trace, first.transcript)
    assert play_virtual(runner, 1, [], timing=1).trace != play_virtual(runner, 1, []).trace


@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(3, 13))])
def test_a_life_keeps_the_invariants(runner, seed):
    life = without(generate(seed, 12), NEEDS_A_KERNEL)
    with_short_lives = ("offline", "adopted", "three-masters", "directory")  # below, or with the outside copy
    conditions = [name for name in draw_conditions(seed) if seed > 2 or name not in with_short_lives]
    result = play_virtual(runner, seed, life, has_neighbour=seed > 2, conditions=conditions)
    assert not result.failure, result.describe()


@pytest.mark.thorough
def test_backups_and_objects_outlast_new_addresses_and_the_return_to_earlier_settings(runner):
    result = play_virtual(runner, 1, moves("manifest:5 mirror:1 retention:2 grow:1 new-addresses:2"))
    assert not result.failure, result.describe()


async def restore_the_lower_retention(lab):
    with mock.patch("kairos_fleet.recovery.definition.keeping_limits", lambda layers, *_: (layers, [])):
        return await play_in(await new_world(lab, 1, is_verbose=False), 1, moves("retention:2"))


@pytest.mark.thorough
def test_a_life_fails_if_a_restore_takes_the_retention_back(runner):
    failure = runner.run(restore_the_lower_retention).result.failure
    assert failure.startswith("losses_are_named: the backup "), failure


def test_a_cluster_without_internet_is_upgraded_grows_and_is_rebuilt(runner):
    result = play_virtual(runner, 1, moves("upgrade-kubernetes:1 add:2 drill:1"), conditions=["offline"])
    assert not result.failure, result.describe()


def test_an_adopted_cluster_is_upgraded_is_restored_on_its_worker_and_gets_a_machine(runner):
    life = moves("upgrade-kubernetes:1 restore-elsewhere:1 add:1")
    result = play_virtual(runner, 2, life, conditions=["adopted"])
    assert not result.failure, result.describe()


@pytest.mark.parametrize(
    ("seed", "life"),
    [
        pytest.param(6, "move-master:1", id="an agent token in config.yaml"),
        pytest.param(11605, "long-absence:391 cluster-test:248", id="three servers, and a worker that has just gone"),
    ],
)
def test_an_adopted_life_that_once_failed_keeps_the_invariants(runner, seed, life):
    result = play_virtual(runner, seed, moves(life), conditions=["adopted"])
    assert not result.failure, result.describe()


@pytest.mark.thorough
@pytest.mark.parametrize(("seed", "outcome"), [(1, "stays"), (7, "is replaced")], ids=["off", "turned on"])
def test_an_adopted_cluster_replaces_a_pod_only_if_failover_was_turned_on(runner, seed, outcome):
    result = play_virtual(runner, seed, moves("long-power-cut:1"), conditions=["adopted"])
    assert not result.failure, result.describe()
    assert any(line.endswith(f"its pod {outcome}") for line in result.transcript)


@pytest.mark.thorough
def test_the_only_master_takes_over_from_a_lost_node_with_labels(runner):
    life = moves("move-master:700 lasting-full-disk:619+second-power-cut restore-on-new:194+wrong-clock")
    result = play_virtual(runner, 11630, life, conditions=["small", "adopted"])
    assert not result.failure, result.describe()


@pytest.mark.thorough
def test_a_slow_machine_is_repaired_if_it_finishes_its_turn_after_an_abort(runner):
    result = play_virtual(runner, 13144, moves("interrupt:71"), conditions=["small"])
    assert not result.failure, result.describe()
    assert any("$ kairos apply --yes" in line for line in result.transcript), result.describe()


def test_volume_backups_that_were_turned_on_after_an_adoption_stay_on_if_the_ledger_is_lost(runner):
    result = play_virtual(runner, 11603, moves("volume-backup:1 restore-on-new:594"), conditions=["adopted"])
    assert not result.failure, result.describe()


@pytest.mark.parametrize(
    ("seed", "life"),
    [
        pytest.param(3, "restore-in-place:618 during-volume-move:620", id="a removal right after a volume's move"),
        pytest.param(518, "volume-move:858 wrong-clock:616 volume-export:121", id="an export after clocks were ahead"),
        pytest.param(7, "lasting-power-cut:2 blackout:3", id="the end of a problem after two days without power"),
        pytest.param(2142, "image-push:837 lasting-power-cut:792+hung-kubernetes", id="a loss while the master hangs"),
        pytest.param(
            2196,
            "suspend:663 revoke:161 lasting-power-cut:955+second-full-disk remove:703+killed-command",
            id="the only place for a backup had a full disk",
            marks=pytest.mark.thorough,
        ),
        pytest.param(1009, "lasting-partition:862 revoke:885", id="the revocation of a machine with an open problem"),
        pytest.param(3036, "lasting-full-disk:0 revoke:0 upgrade-kairos:852", id="a restart after such a revocation"),
        pytest.param(3048, "grow:116 replace:823 blackout:3", id="two days without power and the first master"),
    ],
)
def test_a_life_that_once_failed_keeps_the_invariants(runner, seed, life):
    result = play_virtual(runner, seed, moves(life))
    assert not result.failure, result.describe()


def test_two_laptops_recover_a_cluster_with_a_database(runner):
    life = moves("restore-elsewhere:607 grow:1")
    result = play_virtual(runner, 11215, life, conditions=["database", "team"])
    assert not result.failure, result.describe()


def test_an_earlier_backup_is_restored_after_the_operator_key_is_replaced(runner):
    result = play_virtual(runner, 1, moves("backup:1 replace-key:1 restore-in-place:1"), has_neighbour=True)
    assert not result.failure, result.describe()


def test_three_masters_outlive_their_first_machines(runner):
    result = play_virtual(runner, 1, moves("replace-all"), conditions=["three-masters"])
    assert not result.failure, result.describe()


@pytest.mark.thorough
def test_a_cluster_outlives_its_machines_before_and_after_it_grows(runner):
    result = play_virtual(runner, 1, moves("volume-backup:1 replace-all grow replace-all purge"))
    assert not result.failure, result.describe()


async def a_life_whose_removals_name_no_backups(lab):
    world = await new_world(lab, 1, is_verbose=False)
    with mock.patch("kairos_fleet.cli.before_loss.FleetLossHandler.plan"):
        return await play_in(world, 1, moves("backup:1 replace-all replace-all"))


@pytest.mark.thorough
def test_a_backup_that_goes_with_a_machine_in_silence_fails_a_life(runner):
    failure = runner.run(a_life_whose_removals_name_no_backups).result.failure
    assert failure.startswith("removal_keeps_or_names_backups: "), failure


def test_machines_leave_and_change_their_roles(runner):
    result = play_virtual(runner, 1, moves("set-role:1 leave:1 set-role:0 leave:4"))
    assert not result.failure, result.describe()


def test_an_outside_copy_and_a_removal_leave_a_neighbour_unchanged(runner):
    life = moves("mirror:0 power-cut:1 remove:1")
    result = play_virtual(runner, 1, life, has_neighbour=True, conditions=["small"])
    assert not result.failure, result.describe()


async def a_life_whose_neighbour_is_watched_closely(lab):
    world = await new_world(lab, 1, is_verbose=False)
    with mock.patch.object(neighbour, "INTERVAL", 0.1):
        return await play_in(world, 1, moves("revoke:1 add:1"), has_neighbour=True)


@pytest.mark.thorough
def test_a_neighbour_may_show_a_revocation_and_a_pending_machine_of_its_token(runner):
    result = runner.run(a_life_whose_neighbour_is_watched_closely).result
    assert not result.failure, result.describe()


@pytest.mark.thorough
def test_a_neighbour_may_show_an_old_backup_after_days_have_passed(runner):
    life = moves("access:279 power-cut:253 lasting-full-disk:235+second-power-cut replace:61")
    result = play_virtual(runner, 9005, life, has_neighbour=True, conditions=["three-masters"])
    assert not result.failure, result.describe()


async def a_life_whose_neighbour_sees_all_clusters(lab):
    from kairos_core.runtime.jobs import NodeJobHost

    def members(host):
        return [each for each in host.members() if host.me.cluster in ("neighbour", each.cluster)]

    world = await new_world(lab, 1, is_verbose=False)
    with mock.patch.multiple(NodeJobHost, cluster_members=members, cluster_entries=NodeJobHost.published):
        return await play_in(world, 1, moves("mirror:0"), has_neighbour=True)


@pytest.mark.thorough
def test_a_neighbour_whose_jobs_see_all_clusters_fails_a_life(runner):
    failure = runner.run(a_life_whose_neighbour_sees_all_clusters).result.failure
    assert failure.startswith("neighbour_is_unchanged: "), failure


async def a_life_in_which_a_removal_takes_too_much(lab):
    with mock.patch.object(foreign_files, "FILES", ["/var/lib/rancher/k3s/agent/notes.txt"]):
        return await play_in(await new_world(lab, 1, is_verbose=False), 1, moves("leave:1"))


def test_a_deleted_file_of_a_removed_machine_fails_a_life(runner):
    failure = runner.run(a_life_in_which_a_removal_takes_too_much).result.failure
    assert failure.startswith("foreign_files_are_unchanged: "), failure


async def a_small_life_whose_worker_stalls(lab):
    async def stall(world):
        [worker] = await world.workers()
        await asyncio.sleep(5)
        await worker.machine.freeze()
        await asyncio.sleep(15)
        await worker.machine.resume()
        await asyncio.sleep(10)

    world = await new_world(lab, 1, is_verbose=False)
    with mock.patch.dict(STEPS, stall=stall):
        return await play_in(world, 1, moves("stall"), conditions=["small"])


def test_a_small_machine_that_seems_offline_without_a_fault_fails_a_life(runner):
    failure = runner.run(a_small_life_whose_worker_stalls).result.failure
    assert failure.startswith("live_machines_stay_online: node-02 "), failure


async def a_life_with_a_logged_traceback(lab):
    world = await new_world(lab, 1, is_verbose=False)
    with (world.laptop.machine.directory / "log/agent.log").open("a") as log:
        print("E a job has failed", "Traceback (most recent call last):", "KeyError: 'name'", sep="\n", file=log)
    return await play_in(world, 1, [])


def test_a_traceback_in_the_log_of_an_agent_fails_a_life(runner):
    lines = runner.run(a_life_with_a_logged_traceback).result.failure.splitlines()
    assert lines[:3] == ["the agent of laptop has logged a traceback:", "E a job has failed", "KeyError: 'name'"]


async def a_life_whose_senders_wait_too_long(lab):
    with mock.patch("kairos_notify.problems.Problem.delay", 600.0):
        return await play_in(await new_world(lab, 1, is_verbose=False), 1, moves("lasting-power-cut:1"))


def test_a_lasting_problem_without_a_message_fails_a_life(runner):
    failure = runner.run(a_life_whose_senders_wait_too_long).result.failure
    assert failure.startswith("lasting_problems_are_reported: node-0"), failure


async def a_life_in_which_a_loss_hides_other_problems(lab):
    with mock.patch("kairos_notify.tracker.EFFECT_DELAY", 86400.0), mock.patch.object(lasting_faults, "GAPS", [360.0]):
        return await play_in(await new_world(lab, 1, is_verbose=False), 1, moves("lasting-power-cut:1+crash-loop"))


@pytest.mark.thorough
def test_a_second_fault_without_a_message_fails_a_life(runner):
    failure = runner.run(a_life_in_which_a_loss_hides_other_problems).result.failure
    assert failure.startswith("after 1200 s, no message says that the Deployment"), failure


@pytest.mark.thorough
def test_a_sender_does_not_take_over_a_message_that_the_first_one_is_delivering(runner):
    life = (
        "volume-export:685 apply:236 lasting-power-cut:309 apply:334 interrupt:872 during-volume-move:24+partition "
        "replace:994 add:786+wrong-clock image-push:256 undo:370 notify:711+lost-disk restore-elsewhere:601+suspend "
        "full-disk:727"
    )
    result = play_virtual(runner, 1053, moves(life))
    assert not result.failure, result.describe()
