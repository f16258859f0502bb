"""As with 0.7.0, a removal restores a dead machine's volume while another machine is off. In virtual time.

tests/simulation/test_offline_holders.py has the other case: that machine has a newer backup.
"""

import asyncio

import pytest

from tests.offsite.mirrored import Mirrored
from tests.simulation.test_offline_holders import NOTICED, data
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.thorough, pytest.mark.timeout(900)]


async def remove_two_dead_workers(lab):
    cluster = await Mirrored.form(lab, 3)
    master, owner, other = cluster.nodes
    await cluster.add_volume("db", owner, master)
    data(owner).write_text("new")
    await cluster.kairos("volume", "backup", "db")
    await asyncio.sleep(NOTICED)
    for each in (owner, other):
        await each.machine.power_off()
    await asyncio.sleep(NOTICED)
    for each in (owner, other):
        await cluster.kairos("node", "remove", each.name, "--yes")
    assert data(master).read_text() == "new"


def test_a_script_removes_two_dead_workers_if_the_newest_backup_is_online():
    run(remove_two_dead_workers)
