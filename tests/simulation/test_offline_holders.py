"""Restores while a machine that may hold a newer backup is offline. Real agents, in virtual time."""

import asyncio
import re

import pytest

from kairos_testing.agents import Agent
from kairos_testing.virtual.programs import RESTIC
from tests.offsite.mirrored import Mirrored
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

NOTICED = 60
"""Seconds after which all machines know of a change."""


def data(node):
    return node.machine.path("/var/lib/rancher/data/db/file")


async def lose_the_owner_and_the_newest_backup(lab):
    """Return the cluster, the machine that has only the old backup, and the offline one that has the new one too."""
    cluster = await Mirrored.create(lab)
    for name in ("master", "owner", "outdated", "current"):
        node = Agent(await lab.add(name))
        node.configure(cluster.network.cloud_config(volumes={"restic": RESTIC, "hold": name != "master"}))
        await node.start()
        cluster.nodes.append(node)
        await cluster.wait_until_ready()
    master, owner, outdated, current = cluster.nodes
    await cluster.add_volume("db", owner, master)
    await outdated.stop()
    await asyncio.sleep(NOTICED)
    data(owner).write_text("new")
    await cluster.kairos("volume", "backup", "db")
    await owner.machine.power_off()
    await current.stop()
    await outdated.start()
    await asyncio.sleep(NOTICED)
    return cluster, outdated, current


def restored(cluster):
    return [data(each).read_text() for each in cluster.nodes if each.name != "owner" and data(each).exists()]


async def wait_for_the_holder(lab):
    cluster, _, current = await lose_the_owner_and_the_newest_backup(lab)
    for words in (("node", "remove", "owner"), ("volume", "restore", "db")):
        assert "may have a newer backup on current" in await cluster.kairos(*words, "--yes", code=1)
    assert restored(cluster) == []

    await current.start()
    await asyncio.sleep(NOTICED)
    await cluster.kairos("volume", "restore", "db", "--yes")
    assert restored(cluster) == ["new"]


def test_a_restore_takes_no_older_backup_while_a_newer_one_may_be_offline():
    run(wait_for_the_holder)


async def give_up_the_holder(lab, way):
    cluster, _, _ = await lose_the_owner_and_the_newest_backup(lab)
    await lab.skip(2 * 24 * 3600)  # the ledger no longer has the offline machines
    await asyncio.sleep(15 * 60)
    refusal = await cluster.kairos("volume", "restore", "db", "--yes", code=1)
    assert "may have a newer backup on current" in refusal
    if way == "name the backup":
        await cluster.kairos(*re.search(r"kairos (volume restore .*)", refusal)[1].split(), "--yes")
    else:
        await cluster.kairos("node", "remove", "current", "--yes")
    assert restored(cluster) == ["db"]


@pytest.mark.thorough
@pytest.mark.parametrize("way", ["name the backup", "remove the machine"])
def test_the_older_backup_is_restored_if_it_is_named_or_if_the_offline_machine_is_removed(way):
    run(give_up_the_holder, way)


async def remove_the_owner_without_any_backup(lab):
    cluster, outdated, _ = await lose_the_owner_and_the_newest_backup(lab)
    await outdated.stop()
    await asyncio.sleep(NOTICED)
    assert "may have a backup on current, outdated" in await cluster.kairos("node", "remove", "owner", "--yes", code=1)
    await cluster.kairos("node", "remove", "current", "--yes", code=1)
    assert "No online machine has a backup of it" in await cluster.kairos("node", "remove", "outdated", "--yes")


@pytest.mark.thorough
def test_a_removal_fails_if_it_leaves_a_volume_stranded_whose_backups_may_be_offline():
    run(remove_the_owner_without_any_backup)


async def lose_the_master(lab, way):
    cluster = await Mirrored.form(lab, 3)
    master, outdated, current = cluster.nodes
    older = await cluster.back_up()
    await outdated.stop()
    if way == "only the master had it":
        await current.stop()
    await asyncio.sleep(NOTICED)
    await cluster.laptop.machine.run("kairos", "backup", "create", env=cluster.environment, check=False, timeout=900)
    await asyncio.sleep(NOTICED)
    await master.machine.power_off()
    await current.stop()
    await outdated.start()
    await asyncio.sleep(NOTICED)
    if way == "only the master had it":
        assert "is newer, but" in await cluster.kairos("restore", "--yes")
        return
    refusal = await cluster.kairos("restore", "--yes", code=1)
    assert f"only on offline machines: {current.name}" in refusal
    assert f"kairos restore {older}" in refusal
    assert "The cluster is restored" in await cluster.kairos("restore", older, "--yes")


@pytest.mark.thorough
@pytest.mark.parametrize("way", ["a worker has it", "only the master had it"])
def test_a_cluster_gets_an_older_backup_unasked_only_if_the_newest_was_lost_with_the_master(way):
    run(lose_the_master, way)
