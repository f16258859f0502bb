"""Backups and restores wait for memory, say so, and give up in time. The machines run in virtual time."""

import asyncio
import json

import pytest
from kairos_volumes.restic.memory import go_settings

from kairos_testing.fleets import LabFleet
from kairos_testing.lab.limits import show_memory
from kairos_testing.virtual.programs import RESTIC
from kairos_testing.volumes import add_fake_volume
from tests.virtual_runs import run

DATA = "/var/lib/rancher/db"
MB = 1_024_000
WAITING = "(pi-2: waiting for memory: 81.9 MB available, 150.0 MB needed)"


@pytest.mark.parametrize(
    ("available", "settings"),
    [(250 * MB, {"GOMAXPROCS": "2", "GOGC": "20"}), (1000 * MB, {"GOMAXPROCS": "5"}), (8000 * MB, {}), (None, {})],
)
def test_restic_is_slowed_down_only_where_memory_is_short(monkeypatch, available, settings):
    monkeypatch.setattr("os.cpu_count", lambda: 16)
    assert go_settings(available) == settings


async def short_of_memory(lab):
    fleet = await LabFleet.create(lab)
    for name in ("pi-1", "pi-2"):
        await (await fleet.add(name, volumes={"restic": RESTIC})).start()
    await fleet.wait_until_ready()
    master, worker = (each.machine for each in fleet.nodes)
    file = worker.path(f"{DATA}/file")
    file.parent.mkdir(parents=True)
    file.write_text("first")
    master.path("/run/tmp").mkdir(exist_ok=True)
    await add_fake_volume(master, "db", "pi-2", DATA)
    await asyncio.sleep(5)

    async def run(line, *, is_freed):
        await show_memory(worker, 1000 * MB, 80 * MB)
        words = line.split()
        command = asyncio.create_task(
            fleet.laptop.machine.run("kairos", *words, env=fleet.environment, check=False, timeout=900)
        )
        if is_freed:
            await asyncio.sleep(30)
            await show_memory(worker, 1000 * MB, 250 * MB)
        done = await command
        assert WAITING in done.stderr
        assert done.code == (0 if is_freed else 1), done.stderr
        return done.stderr

    assert "pi-2 has too little memory for the backup of default/db" in await run("volume backup db", is_freed=False)
    await asyncio.sleep(20)
    assert "pi-2 has too little memory" in await fleet.kairos("status")

    await show_memory(worker, 1000 * MB, 250 * MB)
    await asyncio.sleep(90)
    [row] = json.loads(await fleet.kairos("volume", "list", "--json"))
    assert row["backup"], "the backup is repeated without a command"
    assert not row["problem"]

    await run("volume backup db", is_freed=True)
    file.write_text("second")
    restore = "volume restore db --replace-existing --yes"
    assert "too little memory for the restore of default/db" in await run(restore, is_freed=False)
    assert file.read_text() == "second"
    await run(restore, is_freed=True)
    assert file.read_text() == "first"


@pytest.mark.integration
@pytest.mark.timeout(600)
def test_backups_and_restores_wait_for_memory_for_a_limited_time():
    run(short_of_memory, seed=1)
