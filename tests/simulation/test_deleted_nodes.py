"""A machine whose Node was deleted stays removed."""

import asyncio

import pytest

from kairos_core.runtime.master_reports import REPORT_INTERVAL
from kairos_testing.k3s import set_start_time
from kairos_testing.lifecycle.membership import ensure_workers, form_cluster, switch_off
from kairos_testing.lifecycle.virtual import new_world
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation


async def slow_move(lab):
    world = await new_world(lab, 1, is_verbose=False)
    await form_cluster(world)
    lost, successor = await ensure_workers(world, 2)
    await asyncio.sleep(2 * REPORT_INTERVAL)
    await switch_off(world, lost)
    await world.api.ask("DELETE", f"/api/v1/nodes/{lost.name}")

    async def states():
        return {each["name"]: each["state"] for each in await world.members()}

    async def is_removed():
        return (await states())[lost.name] == "removed"

    async def has_moved():
        return await world.masters() == [successor]

    await world.until("the machine counts as removed", is_removed)
    await asyncio.sleep(REPORT_INTERVAL)
    set_start_time(successor.machine, 20)
    _, moving = await world.terminal.start("cluster", "move-master", successor.name, "--yes")
    await world.until("the other machine is the master", has_moved)
    await asyncio.sleep(REPORT_INTERVAL + 1)
    assert (await states())[successor.name] == "starting"
    assert await is_removed()
    (await moving).require_success()
    await asyncio.sleep(2 * REPORT_INTERVAL)
    assert await is_removed()


def test_a_removed_machine_does_not_count_as_offline_while_a_new_master_starts():
    run(slow_move)
