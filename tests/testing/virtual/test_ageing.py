"""A cluster ages in virtual time. The life itself checks certificates, backups and sizes, and ends with a restore."""

import asyncio

import pytest

from kairos_testing.agents import Network, launch
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.lifecycle.ageing import age
from kairos_testing.lifecycle.decade import live_a_decade
from kairos_testing.lifecycle.years import BRIEF_LIFE, calendar_of

pytestmark = pytest.mark.simulation


@pytest.mark.timeout(600)
def test_a_cluster_outlives_its_first_certificates(runner):
    result = age(runner, 1, BRIEF_LIFE)
    assert not result.failure, result.describe()
    assert result.summary.splitlines()[-1].split()[0] == "400"


@pytest.mark.thorough
@pytest.mark.timeout(3600)
def test_a_cluster_ages_three_years(runner):
    result = age(runner, 1, calendar_of(3))
    assert not result.failure, f"{result.summary}\n{result.describe()}"
    assert result.summary.splitlines()[-1].split()[0] == "1095"


@pytest.mark.thorough
@pytest.mark.timeout(7200)
def test_a_cluster_outlives_its_machines_its_laptop_and_its_operator_key_in_ten_years(runner):
    result = live_a_decade(runner, 1)
    assert not result.failure, f"{result.summary}\n{result.describe()}"
    assert result.summary.splitlines()[-1].split()[0] == "3550"


async def plant_leaks(lab):
    """Return what the footprint of an agent gains from a task with a list, and from a file."""
    from kairos_testing.virtual.footprint import footprint_of
    from kairos_testing.virtual.system.kernel import kernel

    async def hoard(items):
        await asyncio.Future()

    machine = await lab.add("node-1")
    install_fake_k3s(machine.path("/usr/local/bin"))
    await launch([machine], Network.new(1))
    await asyncio.sleep(5)
    before = footprint_of(machine)
    [loop] = [loop for each in kernel.processes.values() if "start" in each.command for loop in each.loops]
    task = loop.create_task(hoard([0] * 5000))
    machine.path("/var/log/leak").write_bytes(bytes(700))
    machine.path("/var/log/ledger.db-wal").write_bytes(bytes(90))
    gained = footprint_of(machine) - before
    task.cancel()
    return dict(gained)


def test_the_footprint_shows_a_planted_task_with_its_items_and_a_file(runner):
    gained = runner.run(plant_leaks).result
    assert gained.pop(("items", "the event loop")) >= 5000
    assert gained == {
        ("tasks", ""): 1,
        ("files", "/var/log"): 2,
        ("bytes", "/var/log"): 700,
        ("bytes", "ledger.db-wal"): 90,
    }
