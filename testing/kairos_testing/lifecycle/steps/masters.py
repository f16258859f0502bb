"""Steps that change the masters."""

from __future__ import annotations

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.steps.backups import back_up, require_masters, restore
from kairos_testing.lifecycle.world import World


async def move(world: World) -> None:
    """The only master moves to a worker. Several masters first become one, by a restore."""
    masters = await world.masters()
    if len(masters) > 1:
        fault = world.fault
        world.fault = None
        await world.refuse("cluster", "move-master", masters[0].name, "--yes")
        await back_up(world)
        await restore(world, world.model.backups[-1], masters[0])
        await check(world)
        world.fault = fault
    [target] = await membership.ensure_workers(world, 1)
    await perform(world, "cluster", "move-master", target.name, "--yes", seconds=5, needs=[target])
    await require_masters(world, [target])


async def grow(world: World) -> None:
    """The cluster grows to three masters, whose etcd is then defragmented. If it has three, one is removed first."""
    masters = await world.masters()
    if len(masters) >= 3:
        await membership.remove(world, masters.pop(world.random.randrange(len(masters))))
        await check(world)
    added = await membership.ensure_workers(world, 3 - len(masters))
    if world.random.random() < 0.3:
        await world.refuse("cluster", "grow", "--masters", "9", "--yes")
    names = [host.name for host in added]
    await perform(world, "cluster", "grow", "--masters", "3", *names, "--yes", seconds=10, needs=added)
    await require_masters(world, masters + added)
    await check(world)
    await perform(world, "cluster", "defragment")
