"""`kairos each` with real bridges, and clusters in the laptop's LAN."""

import asyncio
import json
import os
import signal

import pytest

from kairos_testing.agents import install_engine
from kairos_testing.images import oci_archive, pull
from kairos_testing.shops import ENVIRONMENT, Shops

pytestmark = [pytest.mark.system, pytest.mark.timeout(400)]


@pytest.fixture
async def shops(lab):
    install_engine(lab)
    shops = Shops(await lab.add("laptop"))
    await asyncio.gather(*[shops.add(await lab.add(name)) for name in ("north", "south")])
    return shops


async def wait_for(condition):
    async with asyncio.timeout(90):
        while not condition():  # noqa: ASYNC110 - polls other processes
            await asyncio.sleep(0.05)


@pytest.mark.smoke("each")
async def test_the_overview_shows_problems_first_and_stops_only_its_own_bridges(shops):
    shops.describe("west")
    shops.file("wrong.yaml").write_text("p2p: [")
    await shops.sh("kairos status --cluster north")
    running = shops.bridges()
    output = await shops.sh("kairos each")
    assert [line.split()[:3] for line in output.stdout.splitlines()[1:]] == [
        ["wrong", "error", "-"],
        ["west", "silent", "-"],
        ["north", "healthy", "1/1"],
        ["south", "healthy", "1/1"],
    ], output
    assert output.code == 1
    assert shops.bridges() == running
    assert (await shops.sh("kairos each 'n*'")).code == 0


async def test_a_cluster_without_power_is_skipped_and_catches_up_by_the_printed_line(shops):
    await shops.agents["north"].machine.power_off()
    output = await shops.sh("echo y | KAIROS_API=/run/other.sock kairos each --settle 0 -- status --json")
    assert (output.code, json.loads(output.stdout)["network_id"]) == (1, "south")
    line = output.stderr.splitlines()[-1].strip()
    assert line == "kairos each --settle 0s north -- status --json"

    await shops.agents["north"].machine.power_on()
    await shops.start("north")
    output = await shops.sh(f"echo y | {line}")
    assert (output.code, json.loads(output.stdout)["network_id"]) == (0, "north")
    assert shops.bridges() == []


async def test_a_signal_leaves_no_bridge_behind(shops):
    for number in (signal.SIGINT, signal.SIGTERM):
        process = await shops.laptop.start("kairos", "each", env=ENVIRONMENT)
        await wait_for(shops.bridges)  # they are still starting
        os.kill(await process.pid(), number)
        await asyncio.sleep(0.1)
        assert await process.kill(number) == 1
        assert shops.bridges() == []

    process = await shops.laptop.start("setsid", "kairos", "each", "-y", "--", "status", "--watch", env=ENVIRONMENT)
    await wait_for(lambda: "the only machine is ready" in process.last_lines())
    os.killpg(await process.pid(), signal.SIGINT)  # as a terminal does; `status --watch` then exits with 0
    assert await process.wait(60) == 1
    assert process.last_lines(1).strip() == "kairos each --yes --first north north south -- status --watch"
    assert shops.bridges() == []


@pytest.mark.thorough
async def test_each_cluster_gets_the_whole_input_and_keeps_the_change_after_its_bridge_has_stopped(shops):
    shops.laptop.path("/run/till.tar").write_bytes(oci_archive("till:1", [{"/prices": b"1"}]))
    output = await shops.sh("kairos each -y --settle 0 -- image push - </run/till.tar")
    assert output.code == 0, output.stderr
    assert shops.bridges() == []
    for agent in shops.agents.values():
        await pull(agent.machine, "till:1", 60)


@pytest.mark.thorough
async def test_a_bridge_that_another_command_has_begun_to_use_keeps_running(shops):
    process = await shops.laptop.start("kairos", "each", "-y", "north", "--", "status", env=ENVIRONMENT)
    await wait_for(shops.bridges)
    await shops.laptop.start("kairos", "status", "--watch", "--cluster", "north", env=ENVIRONMENT, log="watch")
    assert await process.wait(120) == 0
    assert "The bridge of north is still in use" in process.last_lines()
    assert len(shops.bridges()) == 1
