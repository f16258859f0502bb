"""Seeds of the lifecycle test. `./run lifecycle` plays more."""

import asyncio

import pytest

from kairos_testing.lifecycle import Move, generate, membership, play
from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.kubeadm import Kubeadm
from kairos_testing.lifecycle.notifications import END_TIME
from kairos_testing.lifecycle.steps import STEPS

pytestmark = pytest.mark.system


def moves(text):
    return [Move.parse(word) for word in text.split()]


SHORT_LIFE = moves("power-cut:261 add:483+lost-disk grow:96 restore-on-new:399 backup-test:2 leave:1")
"""Written out, because each new kind of step changes the moves of all seeds."""


@pytest.mark.timeout(900)
async def test_a_short_life_keeps_the_invariants(forks):
    result = await play(1, SHORT_LIFE, FakeK3s(), forks)
    assert not result.failure, result.describe()


@pytest.mark.thorough
@pytest.mark.timeout(2400 + END_TIME)  # the steps, and then the messages about the end of each problem
@pytest.mark.parametrize("seed", [1, 2, 3, 4])
async def test_a_long_life_keeps_the_invariants(forks, seed):
    result = await play(seed, generate(seed, 12), FakeK3s(), forks, report=print)  # a timeout has no result
    assert not result.failure, result.describe()


@pytest.mark.thorough
@pytest.mark.timeout(900)
async def test_a_step_waits_for_a_master_if_the_power_fails_after_its_main_command(forks, monkeypatch):
    async def late_power_cut(world, command, bystanders):
        await command.wait()
        [master] = world.live
        await membership.switch_off(world, master)
        await master.power_on()

    async def remove_after_a_power_cut(world):
        [worker] = await world.workers()
        await membership.switch_off(world, worker, loses_disk=True)
        world.fault = late_power_cut
        await perform(world, "cluster", "list")
        await membership.remove(world, worker)

    monkeypatch.setitem(STEPS, "late", remove_after_a_power_cut)
    result = await play(1, moves("late"), FakeK3s(), forks)
    assert not result.failure, result.describe()


@pytest.mark.thorough
@pytest.mark.timeout(3600)
@pytest.mark.kubernetes
async def test_a_short_life_of_real_kubernetes_keeps_the_invariants(forks):
    result = await play(1, SHORT_LIFE, await asyncio.to_thread(Kubeadm), forks)
    assert not result.failure, result.describe()


@pytest.mark.thorough
@pytest.mark.timeout(2400)
async def test_a_volume_survives_lost_disks_and_a_cluster_backup_from_before_its_move(forks):
    life = (
        "volume-backup:1 backup:0 volume-move:1 volume-export:0 restore-elsewhere:0 volume-restore:1 restore-on-new:0"
    )
    result = await play(1, moves(life), FakeK3s(), forks)
    assert not result.failure, result.describe()


@pytest.mark.thorough
@pytest.mark.timeout(2400)
async def test_an_image_survives_a_rotation_restores_and_the_removal_of_machines(forks):
    life = "backup:0 image-push:1 rotate:0 add:0 remove:0 new-laptop:0 restore-elsewhere:0 restore-on-new:1"
    result = await play(1, moves(life), FakeK3s(), forks)
    assert not result.failure, result.describe()


@pytest.mark.thorough
@pytest.mark.timeout(2400)
async def test_a_cancelled_move_keeps_the_invariants(forks):
    result = await play(1, moves("volume-cancel:1 volume-cancel:2+power-cut volume-move:1"), FakeK3s(), forks)
    assert not result.failure, result.describe()
