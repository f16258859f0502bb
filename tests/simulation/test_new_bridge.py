"""Without notifications, an automatic bridge that has just started reports the problems of the machines."""

import asyncio

import pytest

from kairos_testing.lifecycle.membership import ensure_workers, file_of, new_host, prepare
from kairos_testing.lifecycle.new_bridge import ask_new_bridge, require_same_problems
from kairos_testing.lifecycle.runner import form_cluster
from kairos_testing.lifecycle.virtual import new_world
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation


async def problems(lab):
    world = await new_world(lab, 1, is_verbose=False)
    world.settings["site"] = "attic-"  # no valid label, which only a master's job notices
    await form_cluster(world)
    [worker] = await ensure_workers(world, 1)
    [master] = await world.masters()
    await worker.fill_disk()
    master.machine.set_clock_error(-900)
    await asyncio.sleep(45)
    seen = await ask_new_bridge(world)
    found = {(each["code"], each["subject"]): each for each in seen.doctor[1:]}
    full = found["machine-reports-problem", worker.name]
    assert "is nearly full" in full["message"]
    assert full["commands"] == [f"kairos doctor {worker.name}"]
    assert full in seen.status["findings"]
    assert found["other-clock-skew", master.name] in seen.status["findings"]
    assert "cannot be a zone" in found["site-invalid", worker.name]["message"]
    await require_same_problems(world)

    await worker.power_off()
    master.machine.set_clock_error(0.0)
    await asyncio.sleep(45)
    seen = await ask_new_bridge(world)
    assert seen.status["verdict"]["code"] == "machines-offline"
    assert [each["code"] for each in seen.status["findings"]] == ["backup-no-copy"]


def test_a_new_bridge_reports_a_full_disk_a_wrong_clock_a_note_of_the_master_and_an_offline_machine():
    run(problems)


async def admission(lab):
    world = await new_world(lab, 1, is_verbose=False)
    await form_cluster(world)
    await world.terminal.run("rotate", "--yes")
    host = await new_host(world)
    await prepare(world, host, world.engine.first_version)
    await host.install(file_of(world, {}))

    async def is_published():
        return "pending approval" in await world.terminal.read("ledger", "get", "findings")

    await world.until("the master tells the bridges of the new machine", is_published)
    await world.terminal.run("admit", (await host.get("status"))["me"]["peer"], "--yes")
    await asyncio.sleep(1)
    status = await world.terminal.read("status")
    assert "pending approval" not in status, status


def test_a_machine_is_no_longer_shown_as_pending_right_after_its_approval():
    run(admission)
