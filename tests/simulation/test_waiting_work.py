"""Work that waits for an offline machine stays visible, and a laptop that is cut off leaves no work behind."""

import asyncio
import json

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, install_engine
from kairos_testing.fleets import LabFleet
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

DAY = 86400

NOTICED = 30
"""Seconds after which all machines know of a change."""

RESTART = ("restart", "--engine", "--yes")


async def form(lab):
    """Return a cluster of three machines that has only a token."""
    install_engine(lab)
    fleet = LabFleet(lab, Agent(await lab.add("laptop")), Network.new(1))
    fleet.environment = {"HOME": "/var/log/home"}
    fleet.laptop.configure(fleet.network.cloud_config())
    await fleet.laptop.machine.start("kairos", "bridge", "--config", CONFIG, env=fleet.environment)
    for name in ("node-1", "node-2", "node-3"):
        await (await fleet.add(name)).start()
    await fleet.wait_until_ready()
    await asyncio.sleep(NOTICED)
    return fleet


async def stop(*agents):
    for each in agents:
        await each.stop()
    await asyncio.sleep(NOTICED)


async def work(fleet):
    status = await fleet.laptop.status()
    names = {each["peer"]: each["name"] for each in status["machines"]}
    return [(each["state"], *map(names.get, each["machines"])) for each in status["activities"]]


async def wait_for_days(lab):
    fleet = await form(lab)
    _, changed, late = fleet.nodes
    await stop(changed, late)
    output = await fleet.kairos(*RESTART, "node-2", "node-3")
    assert "complete" not in output
    assert "To cancel that: kairos rollout abort restart" in output
    await changed.start()
    await asyncio.sleep(2 * NOTICED)
    await stop(changed)

    await lab.skip(2 * DAY)
    await asyncio.sleep(2 * NOTICED)
    assert await work(fleet) == [("waiting", "node-3")]
    assert "To stop it: kairos rollout abort restart" in await fleet.kairos("status")
    assert "): waiting\n" in await fleet.kairos("rollout", "status")

    await late.start()
    await asyncio.sleep(3 * NOTICED)
    assert await work(fleet) == []
    assert {"name": "node-3", "step": "done", "reason": ""} in (await fleet.rollout("restart"))["machines"]


def test_a_restart_is_listed_until_its_machine_returns_even_after_days():
    run(wait_for_days)


async def end_the_wait(lab):
    fleet = await form(lab)
    await stop(fleet.nodes[2])
    await fleet.kairos(*RESTART, "node-3")
    assert "is aborted" in await fleet.kairos("rollout", "abort")
    assert await work(fleet) == []

    await fleet.kairos(*RESTART, "node-3")
    plan = await fleet.kairos("restart", "node-2", "--dry-run")
    assert "This cancels the rollout 'Restart Kubernetes', which still waits for: node-3" in plan

    await asyncio.sleep(NOTICED)
    assert "Rollout 'Restart Kubernetes': waiting" in await fleet.kairos("node", "remove", "node-3", "--yes")
    assert await work(fleet) == []
    assert "aborted: 1 machine was removed before its turn" in await fleet.kairos("rollout", "status", "-w", code=1)


def test_an_abort_another_restart_or_a_removal_ends_the_wait_and_none_is_a_success():
    run(end_the_wait)


async def order_without_contact(lab):
    fleet = await form(lab)
    await fleet.laptop.machine.link.down()
    await asyncio.sleep(NOTICED)
    await fleet.kairos("node", "remove", "node-3", "--yes", code=1)
    for command in ("restart node-3 --yes", "role set node-3 none"):
        output = await fleet.kairos(*command.split(), code=1)
        assert "no machine of the cluster answers" in output, output
    await fleet.laptop.machine.link.up()
    await asyncio.sleep(2 * NOTICED)
    machines = json.loads(await fleet.kairos("status", "--json"))["machines"]
    assert [each["state"] for each in machines if each["kind"] == "node"] == ["ready"] * 3
    assert await fleet.kairos("rollout", "status", "--json") == "[]\n"


def test_a_laptop_that_is_cut_off_accepts_no_change_of_a_machine():
    run(order_without_contact)
