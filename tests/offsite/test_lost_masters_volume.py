"""`kairos restore --yes` and the volume of the lost master, with real agents in virtual time."""

import asyncio

import pytest

from kairos_testing.agents import Agent
from kairos_testing.virtual.programs import RESTIC
from tests.offsite.mirrored import Mirrored
from tests.virtual_runs import run

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(900)]


async def restore_after_the_loss(lab, is_reinstalled):
    cluster = await Mirrored.form(lab, 2)
    master, target = cluster.nodes
    await cluster.add_volume("db", master, master)
    await cluster.back_up()
    await asyncio.sleep(30)
    await master.machine.power_off()
    if is_reinstalled:
        target = Agent(await lab.add("new-disk"))
        target.configure(cluster.network.cloud_config(volumes={"restic": RESTIC}) + f"hostname: {master.name}\n")
        await target.start()
    await asyncio.sleep(30)
    said = await cluster.kairos("restore", "--yes", *(("--to", master.name) if is_reinstalled else ()))
    assert "--yes does so unasked" in said
    assert "If that machine is lost" not in said
    assert target.machine.path("/var/lib/rancher/data/db/file").read_text() == "db", said


@pytest.mark.parametrize("is_reinstalled", [False, True])
def test_the_volume_of_the_lost_master_is_restored(is_reinstalled):
    run(restore_after_the_loss, is_reinstalled, seed=1)
