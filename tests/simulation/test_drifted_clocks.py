"""A site without a time server: the laptop shows which machine's clock has drifted."""

import asyncio

import pytest

from kairos_testing.lifecycle.runner import form_cluster
from kairos_testing.lifecycle.virtual import new_world
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation


async def drift(lab):
    world = await new_world(lab, 1, is_verbose=False)
    await form_cluster(world)
    host = world.live[0]
    host.machine.set_clock_error(-900)
    await asyncio.sleep(60)
    status = await world.terminal.run("status")
    assert f"the clock of {host.name} is 15 min behind" in status
    assert f"ssh {host.name} sudo date -s @$(date +%s)" in status
    host.machine.set_clock_error(0.0)
    await asyncio.sleep(60)
    assert "clock" not in await world.terminal.run("status")


def test_the_laptop_names_a_machine_whose_clock_is_behind_until_it_is_set():
    run(drift)
