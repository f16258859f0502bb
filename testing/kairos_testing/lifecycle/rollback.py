"""The fault in which a machine starts from an earlier image of its disk, as after the rollback of a virtual machine."""

from __future__ import annotations

import os
import shutil
from collections.abc import Collection
from pathlib import Path

from kairos_testing.lab import Process
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.model import Contents
from kairos_testing.lifecycle.observation import complaints_of
from kairos_testing.lifecycle.steps import backups, volumes
from kairos_testing.lifecycle.steps.objects import create_object
from kairos_testing.lifecycle.world import World

_NOT_ON_DISK = ("run", "proc", "tmp")


async def rolled_back_disk(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """Any machine goes back to an image. The status must name the newer backups of the data that only it had."""
    claim, owner = await volumes.any_volume(world)
    host = world.random.choice([owner, *await world.masters(), *world.live])
    had_objects = await world.masters() == [host] and not world.model.database
    image = world.new_path("image")
    world.terminal.note(f"  {host.name}: its disk is saved")
    await host.power_off()
    _copy_in_place(host.machine.directory / "disk", image, _NOT_ON_DISK)
    checked_starts = host.checked_starts
    await host.power_on()
    await check(world)

    earlier = world.model.contents
    await create_object(world)
    if host is owner:
        await volumes.write_and_back_up(world, claim, host)
    await backups.back_up(world)
    world.terminal.note(f"  {host.name}: starts from its saved disk")
    await host.power_off()
    _copy_in_place(image, host.machine.directory / "disk")
    shutil.rmtree(image)
    host.checked_starts = checked_starts
    host.rollbacks += 1
    await host.power_on()

    if had_objects:
        await _decide_on_objects(world, host, earlier)
    if host is owner:
        volume = world.model.volumes[claim]
        await _until_named(world, f"kairos volume restore {claim}", volume.good_backups)
        await world.terminal.run("volume", "restore", claim, volume.backup, "--yes")
        await volumes.require_data(world, claim, volume.saved)


async def _decide_on_objects(world: World, master: Host, earlier: Contents) -> None:
    newer = world.model.backups[-1]
    await _until_named(world, "kairos restore", [newer.id])
    if world.random.random() < 0.5:
        await backups.restore(world, newer, master)
    else:
        world.model.contents = earlier
        await backups.back_up(world, "--accept")


async def _until_named(world: World, command: str, names: Collection[str]) -> None:
    async def is_named() -> bool:
        complaints = complaints_of(await world.laptop.get("status"))
        return any(f"{command} {name}" in each for each in complaints for name in names)

    await world.until(f"the status advises `{command}` with {' or '.join(sorted(names))}", is_named)


def _copy_in_place(source: Path, target: Path, skipped: Collection[str] = ()) -> None:
    """Make `target` a copy of `source`. Its directories keep their inodes, as they do in the image of a disk."""
    target.mkdir(exist_ok=True)
    for each in sorted(target.iterdir()):
        if each.is_symlink() or not each.is_dir():
            each.unlink()
        elif not (source / each.name).is_dir():
            shutil.rmtree(each)
    for each in sorted(source.iterdir()):
        if each.is_symlink():
            (target / each.name).symlink_to(os.readlink(each))
        elif each.is_dir() and each.name not in skipped:
            _copy_in_place(each, target / each.name)
        elif each.is_file():
            shutil.copy2(each, target / each.name)
    shutil.copymode(source, target)
