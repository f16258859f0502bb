"""The cluster's definition with real agents and the fake k3s."""

import asyncio
import json

import pytest

from kairos_testing.agents import Agent
from kairos_testing.fleets import LabFleet
from kairos_testing.lab import Lab
from tests.system.doctor.test_doctor_advice import advice, cleared
from tests.system.rollouts.test_apply import APPLIED

pytestmark = [pytest.mark.system, pytest.mark.timeout(1200)]

FLAGS = ["--secrets-encryption", "--service-cidr=10.99.0.0/16"]


async def command_line(agent: Agent) -> list[str]:
    """Wait until the fake k3s runs, and return its arguments."""
    command = "ps -ww -eo args | grep 'kairos_testing.k3s [sa]'"
    async with asyncio.timeout(300):
        while not (line := (await agent.machine.run("sh", "-c", command, check=False)).stdout):  # noqa: ASYNC110
            await asyncio.sleep(0.2)
    return line.split()


async def start_master(lab: Lab) -> tuple[LabFleet, Agent]:
    fleet = await LabFleet.create(lab)
    master = await fleet.add("first", sections={"k3s": {"args": FLAGS}})
    await master.start()
    await fleet.wait_until_ready()
    return fleet, master


async def back_up(fleet: LabFleet) -> str:
    await fleet.kairos("backup", "create")
    return json.loads(await fleet.kairos("backup", "list", "--json"))[0]["id"]


async def test_a_machine_has_the_definition_when_it_first_starts_and_when_it_becomes_the_master(lab: Lab) -> None:
    fleet, _ = await start_master(lab)
    assert "only when a cluster is created" in await fleet.apply("k3s: {args: [--service-cidr=10.5.0.0/16]}", code=1)
    await fleet.apply("k3s: {args: [--disable=traefik]}\nk3s-agent: {args: [--node-taint=edge=true:NoSchedule]}")
    second = await fleet.add("second")
    await second.start()
    assert "--node-taint=edge=true:NoSchedule" in await command_line(second)
    await fleet.wait_until_ready()
    before = json.loads(await fleet.kairos("cluster", "definition", "--json"))

    await fleet.kairos("cluster", "move-master", "second", "--yes")
    assert {"server", *FLAGS, "--disable=traefik"} <= set(await command_line(second))
    after = json.loads(await fleet.kairos("cluster", "definition", "--json"))
    assert [after[key] for key in ("uid", "targets", "shared")] == [before[key] for key in ("uid", "targets", "shared")]


@pytest.mark.thorough
@pytest.mark.remedy("kairos apply")
async def test_apply_repairs_an_edited_file_and_a_restore_brings_back_the_settings_of_the_backup(lab: Lab) -> None:
    fleet, master = await start_master(lab)
    without_settings = await back_up(fleet)
    await fleet.apply("k3s: {args: [--kubelet-arg=max-pods=200]}")
    file = master.machine.path(APPLIED)
    file.write_text(file.read_text().replace("200", "50"))
    await advice(master.machine, "definition", "kairos apply")
    await fleet.kairos("apply", "--yes")
    await cleared(master.machine, "definition")
    backup = await back_up(fleet)

    await fleet.apply("k3s: {args: [--kubelet-arg=max-pods=300]}")
    assert "return to those in the backup" in await fleet.kairos("restore", backup, "--yes")
    assert {*FLAGS, "--kubelet-arg=max-pods=200"} <= set(await command_line(master))
    assert "max-pods=200" in await fleet.kairos("apply")

    assert "The rollout is complete" in await fleet.kairos("restore", without_settings, "--yes")
    assert not [each for each in await command_line(master) if "max-pods" in each]
    assert not master.machine.path("/var/lib/kairos/trial").exists()
