"""The step for container images."""

from __future__ import annotations

from kairos_testing.images import oci_archive
from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.image_recovery import remember_push
from kairos_testing.lifecycle.world import World

BASE = {"/base": b"all versions share this layer"}


async def push(world: World) -> None:
    """The operator pushes an image under a new or a used tag, updates, prunes, and may remove an older one."""
    images = world.model.images
    is_calm = world.fault is None  # after a fault, the masters may not know yet what is in use
    name = world.random.choice(["shop:1", "shop:2"])
    archive = world.new_path("image.tar")
    layers = [BASE, {"/app": world.random.randbytes(500_000)}]
    if world.random.random() < 0.3:
        archive.write_bytes(oci_archive(name, layers, cpus=["mips"]))
        await world.refuse("image", "push", str(archive))
    archive.write_bytes(oci_archive(name, layers))
    remember_push(
        world, name, archive, await perform(world, "image", "push", "--from=file", "--no-update", str(archive))
    )
    if is_calm:
        await world.terminal.run("image", "update", name)
        await world.terminal.run("image", "prune")
    if (others := sorted(images.keys() - {name})) and world.random.random() < 0.5:
        await world.terminal.run("image", "remove", others[0], *(() if is_calm else ("--force",)))
        del images[others[0]]
