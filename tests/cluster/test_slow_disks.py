"""A cluster whose master needs seconds for each fsync, as an SD card can, in virtual time."""

import asyncio

import pytest

from kairos_testing.fleets import LabFleet
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(900)]


async def offline_during_a_backup_an_order_and_a_rotation(lab):
    fleet = await LabFleet.create(lab)
    master, worker = await fleet.add("master"), await fleet.add("worker")
    for node in fleet.nodes:
        await node.start()
    await fleet.wait_until_ready()
    master.machine.set_fsync_time(5)

    async def operate():
        await fleet.kairos("backup", "create")
        await fleet.kairos("role", "spare", "worker")
        await fleet.kairos("rotate", "--yes")
        await asyncio.sleep(20)

    offline = set()
    operating = asyncio.create_task(operate())
    while not operating.done():
        offline |= {each["name"] for each in (await worker.status())["machines"] if not each["alive"]}
        await asyncio.sleep(2)
    await operating
    return offline


def test_a_master_stays_online_while_it_waits_for_its_disk():
    assert run(offline_during_a_backup_an_order_and_a_rotation).result == set()
