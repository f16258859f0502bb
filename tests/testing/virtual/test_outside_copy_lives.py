"""Lives with a copy outside the cluster. Each of its invariants fails if Kairos is broken on purpose."""

import asyncio
from dataclasses import replace
from unittest import mock

import pytest

from kairos_testing.lifecycle import Move
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.membership import switch_off
from kairos_testing.lifecycle.runner import play_in
from kairos_testing.lifecycle.steps import volumes
from kairos_testing.lifecycle.virtual import new_world, play_virtual

pytestmark = pytest.mark.simulation


def moves(text):
    return [Move.parse(word) for word in text.split()]


def test_the_copy_and_its_access_key_follow_a_moved_master(runner):
    result = play_virtual(runner, 1, moves("mirror:1 move-master:1 mirror-restore:1"))
    assert not result.failure, result.describe()


def test_neither_a_drill_nor_an_old_master_takes_anything_from_the_cluster(runner):
    result = play_virtual(runner, 1, moves("cluster-test image-push:1 drill:1 old-machine:1"))
    assert not result.failure, result.describe()


def test_a_copy_in_a_directory_gets_another_machine_when_its_own_is_replaced(runner):
    result = play_virtual(runner, 1, moves("mirror:0 replace-all"), conditions=["directory"])
    assert not result.failure, result.describe()
    assert sum("$ kairos backup mirror" in line for line in result.transcript) == 2


@pytest.mark.thorough
def test_a_copy_in_a_directory_serves_a_drill_a_rebuild_and_a_restore(runner):
    result = play_virtual(runner, 1, moves("drill:1 old-machine:1 mirror-restore:1"), conditions=["directory"])
    assert not result.failure, result.describe()


async def a_life_whose_only_holder_is_off_before_the_upload(lab):
    world = await new_world(lab, 1, is_verbose=False)
    notes = []

    async def story():
        [master] = await world.masters()
        [holder] = await world.workers()
        claim, host = await volumes.any_volume(world)
        assert host is master
        await volumes.write_and_back_up(world, claim, master)
        await switch_off(world, holder)
        await asyncio.sleep(45)  # two runs have failed, and the next is a minute away
        await check(world)
        notes.append((await world.observe()).outside_copy.notes)
        await holder.power_on()
        await asyncio.sleep(20)
        notes.append((await world.observe()).outside_copy.notes)

    return await play_in(world, 1, moves("volume-backup:673 mirror:0"), then=story), notes


def test_a_copy_is_incomplete_only_until_the_holder_of_the_newest_backup_returns(runner):
    result, notes = runner.run(a_life_whose_only_holder_is_off_before_the_upload).result
    assert not result.failure, result.describe()
    assert [set(each) for each in notes] == [{"outside copy incomplete"}, set()]


async def a_life_with_the_output_of_its_restores(lab, life):
    outputs = []

    async def perform_and_record(*arguments, **options):
        output = await perform(*arguments, **options)
        outputs.append(output)
        return output

    world = await new_world(lab, 1, is_verbose=False)
    with mock.patch("kairos_testing.lifecycle.steps.rebuilds.perform", perform_and_record):
        return await play_in(world, 1, moves(life)), outputs


@pytest.mark.thorough
def test_the_token_of_a_rebuilt_cluster_restores_it_after_a_second_loss(runner):
    life = "mirror-restore:0 mirror-restore:3 mirror-restore:4"  # only the second restore has a new token
    result, outputs = runner.run(a_life_with_the_output_of_its_restores, life).result
    assert not result.failure, result.describe()
    assert ["has the token of the lost one" in output for output in outputs] == [True, False, True]


async def a_life_with_a_mutation(lab, target, replacement, life):
    world = await new_world(lab, 1, is_verbose=False)
    world.engine.patience = 15
    with mock.patch(target, replacement):
        return await play_in(world, 1, moves(life))


def only_the_first_backups(writer):
    """Replaces the writer's choice of a backup, so that it stops after `kairos backup mirror`."""
    seen = writer._backups.announcements
    seen.update()
    record = seen.best()
    is_new = writer._copied is None or writer._copied.blob != record.blob
    return record if record and is_new and writer._report.time < writer._report.since + 10 else None


async def write_nothing(*_, **__):
    pass


def do_nothing(*_):
    pass


async def always_claim(*_):
    return True


def note_damage(writer, **changes):
    writer._report = replace(writer._report, **{**changes, "damaged": "a file is missing"})
    writer._publish()


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("target", "replacement", "life", "problem"),
    [
        (
            "kairos_fleet.offsite.writer.Writer._next",
            only_the_first_backups,
            "mirror:0 backup:0",
            "lacks the newest backup",
        ),
        ("kairos_volumes.offsite.writer.Writer.copy", write_nothing, "mirror:0 volume-backup:0", "lacks a recent"),
        ("kairos_sdk.offsite.store.Store.put", write_nothing, "mirror:0", "outside_copy_is_whole"),
        ("kairos_fleet.first_start._delete_prepared_settings", do_nothing, "mirror:0 move-master:1", "is no master"),
        ("kairos_fleet.offsite.writer.Writer._note", note_damage, "mirror:0", "outside_copy_is_reported"),
        ("kairos_sdk.offsite.ownership._claim_first", always_claim, "old-machine:1", "outside_copy_has_one_writer"),
    ],
)
def test_a_broken_copy_fails_a_life(runner, target, replacement, life, problem):
    result = runner.run(a_life_with_a_mutation, target, replacement, life).result
    assert problem in result.failure, result.describe()
