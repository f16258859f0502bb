"""Steps in which new machines take the place of machines that still work."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.steps import volumes
from kairos_testing.lifecycle.steps.backups import require_masters
from kairos_testing.lifecycle.world import World
from kairos_testing.lifecycle.years import DAY

if TYPE_CHECKING:
    from kairos_testing.virtual.lab import VirtualLab


async def replace_oldest(world: World) -> None:
    """A new machine takes the place of the one that has served longest."""
    with world.without_fault():
        await _succeed(world, world.live[0])


async def replace_all(world: World) -> None:
    """New machines take the place of all others, one by one. In virtual time, the old ones' entries then expire."""
    with world.without_fault():
        for host in world.live:
            await _succeed(world, host)
    if world.lab.is_virtual:
        masters = await world.masters()
        await cast("VirtualLab", world.lab).pass_time(2 * DAY, jump=DAY / 2)
        await require_masters(world, masters)


async def _succeed(world: World, old: Host) -> None:
    """Follow the manual: add the new machine, give it the old one's volumes and role, and remove the old one."""
    masters = await world.masters()
    new = await membership.new_host(world)
    await membership.install(world, new)
    await check(world)
    for claim, volume in (await world.volumes()).items():
        if volume.node == old.name:
            await volumes.move_to(world, claim, old, new, volumes.write_number(world, claim, old))
    if masters == [old]:
        await world.terminal.run("cluster", "move-master", new.name, "--yes")
        await check(world)
    await membership.remove(world, old)
    if old in masters and len(masters) > 1:
        await world.terminal.run("role", "set", new.name, "master/ha")
    await require_masters(world, [new if host is old else host for host in masters if host.is_on or host is old])
    await check(world)
