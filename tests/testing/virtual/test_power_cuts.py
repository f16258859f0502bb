"""A machine returns from a power cut that has damaged one of Kairos' files, and its cluster is healthy again."""

import asyncio
import re

import pytest

from kairos_testing.disks import DAMAGES
from kairos_testing.lifecycle import Move
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.foreign_files import FILES
from kairos_testing.lifecycle.runner import play_in
from kairos_testing.lifecycle.virtual import new_world

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(2400)]

HISTORY = "backup:1 apply:1 set-role:1 rotate:1 volume-backup:1 image-push:1 upgrade-kubernetes:1 access:1"
PLACES = ("var/lib/kairos/**/*", "etc/rancher/k3s/*.env")


def own_files(host):
    """Return one of Kairos' files of each kind, by its path without hashes and numbers. The machine may be off."""
    disk = host.machine.directory / "disk"
    files = sorted(file for place in PLACES for file in disk.glob(place) if file.is_file() and file.stat().st_size)
    names = {f"/{file.relative_to(disk)}": file for file in files}
    return {re.sub(r"\w*\d\w{7,}", "*", name): file for name, file in names.items() if name not in FILES}


async def cut_power(world, host, names, damage):
    before = (await host.get("status"))["me"]
    world.terminal.note(f"  {host.name}: no power, and {damage}: {', '.join(names)}")
    await host.power_off()
    for name, file in own_files(host).items():
        if name in names:
            file.write_bytes(DAMAGES[damage](file.read_bytes()))
    await host.power_on()
    await asyncio.sleep(10)
    await check(world)
    after = (await host.get("status"))["me"]
    assert (after["peer"], after["role"]) == (before["peer"], before["role"])


async def play(lab, history, cuts):
    world = await new_world(lab, 1, is_verbose=False)

    async def then():
        for host in (*(await world.workers())[:1], *await world.masters()):
            await cuts(world, host)

    result = await play_in(world, 1, [Move.parse(word) for word in history.split()], then=then)
    return result.failure and result.describe()


async def all_files_at_once(lab):
    async def cuts(world, host):
        await cut_power(world, host, [name for name in own_files(host) if not name.endswith(".fallback")], "nul")
        assert host.machine.path("/var/lib/kairos/identity.kairos-damaged").read_bytes() == bytes(32)
        findings = {each["code"]: each for each in (await host.get("status"))["findings"]}
        assert "engine_k3s-state.json" in findings["file-damaged"]["message"]
        assert {findings[code]["verdict"] for code in ("file-damaged", "ledger-damaged")} == {"note"}

    return await play(lab, "apply:1 rotate:1", cuts)


async def each_file(lab, damage):
    async def cuts(world, host):
        names = list(own_files(host))
        assert len(names) > 20
        for name in names:
            await cut_power(world, host, [name], damage)

    return await play(lab, HISTORY, cuts)


def test_a_worker_and_the_only_master_return_with_nothing_but_their_second_copies(runner):
    failure = runner.run(all_files_at_once, seed=1).result
    assert not failure, failure


@pytest.mark.thorough
@pytest.mark.parametrize("damage", DAMAGES)
def test_a_worker_and_the_only_master_return_whichever_file_is_damaged(runner, damage):
    failure = runner.run(each_file, damage, seed=1).result
    assert not failure, failure
