"""Follows the pushed images through all steps. The operator pushes one again only if all its holders are gone."""

from __future__ import annotations

import re
from contextlib import suppress
from functools import partial
from pathlib import Path

from kairos_testing.images import pull
from kairos_testing.lab import LabError
from kairos_testing.lifecycle.model import Image
from kairos_testing.lifecycle.observation import Observation
from kairos_testing.lifecycle.world import World


def remember_push(world: World, name: str, archive: Path, output: str) -> None:
    """Record an image. Until the next check, any live machine may be its holder."""
    digest = re.findall(r"@(sha256:[0-9a-f]{64})", output)[-1]
    disks = frozenset(host.disk for host in world.live)
    world.model.images[name] = Image(archive=archive, digest=digest, holders=disks)


async def repair_images(world: World) -> bool:
    """Push the images again whose holders are all off or lost. Return True if there was one."""
    disks = {host.disk for host in world.live}
    lost = {name: image.archive for name, image in world.model.images.items() if not disks & image.holders}
    for name, archive in lost.items():
        remember_push(world, name, archive, await world.terminal.run("image", "push", str(archive)))
    return bool(lost)


async def confirm_images(world: World, seen: Observation) -> None:
    """Record the holders of a settled cluster, and pull each image on its newest machine. Raises Violation."""

    async def is_served(name: str) -> bool:
        with suppress(LabError):
            return await pull(world.live[-1].machine, name) == world.model.images[name].digest
        return False

    for name, image in world.model.images.items():
        image.holders = frozenset(seen.machines[each].disk for each in seen.images[name]["holders"])
        await world.until(f"{world.live[-1].name} serves the image {name}", partial(is_served, name))
