"""Steps that change the masters."""

from __future__ import annotations

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.steps.backups import back_up, require_masters, restore
from kairos_testing.lifecycle.world import World


async def move(world: World) -> None:
    """The only master moves to a worker. Several masters first become one, by a restore without the others."""
    masters = await world.masters()
    if len(masters) > 1:
        fault = world.fault
        world.fault = None
        await world.refuse("cluster", "move-master", masters[0].name, "--yes")
        await back_up(world)
        await membership.switch_off(world, *masters[1:])
        await restore(world, world.model.backups[-1], masters[0])
        world.terminal.note(f"  {', '.join(host.name for host in masters[1:])}: switched on")
        for host in masters[1:]:
            await host.power_on()
        await check(world)
        world.fault = fault
    [target] = await membership.ensure_workers(world, 1)
    await perform(world, "cluster", "move-master", target.name, "--yes", seconds=5, needs=[target])
    await require_masters(world, [target])


async def grow(world: World) -> None:
    """The cluster grows to three masters, whose etcd is then defragmented. If it has three, one is removed first.

    With an external database, a single master may get only one more.
    """
    masters = await world.masters()
    is_pair = world.model.database and len(masters) == 1 and world.random.random() < 0.5
    count = 2 if is_pair else 3
    if len(masters) >= 3:
        await membership.remove(world, masters.pop(world.random.randrange(len(masters))))
        await check(world)
    added = await future_masters(world, count - len(masters))
    if world.random.random() < 0.3:
        await world.refuse("cluster", "grow", "--masters", "9", "--yes")
    names = [host.name for host in added]
    await perform(world, "cluster", "grow", "--masters", str(count), *names, "--yes", seconds=10, needs=added)
    await require_masters(world, masters + added)
    await check(world)
    await perform(world, "cluster", "defragment")


async def future_masters(world: World, count: int) -> list[Host]:
    """Return that many workers, and take back their role `worker`, which `cluster grow` refuses."""
    hosts = await membership.ensure_workers(world, count)
    for host in hosts:
        if host.name in world.set_to_worker:
            world.set_to_worker.remove(host.name)
            await world.terminal.run("role", "set", host.name, "auto")
    return hosts


async def promote_worker(world: World, masters: list[Host]) -> None:
    """Add a master to these, in place of one that has gone."""
    [worker] = await membership.ensure_workers(world, 1)
    await world.terminal.run("role", "set", worker.name, "master/ha")
    await require_masters(world, [worker, *masters])


async def refuse_needed_master(world: World) -> None:
    """Check that no command gives up the only master, or a second one of three with etcd."""
    masters = await world.masters()
    if len(masters) == 1:
        await _refuse_to_give_up(world, masters[0])
    elif len(masters) == 3 and not world.model.database and world.random.random() < 0.5:
        lost, needed = world.random.sample(masters, 2)
        await membership.switch_off(world, lost)
        await _refuse_to_give_up(world, needed)
        world.terminal.note(f"  {lost.name}: switched on")
        await lost.power_on()
        await check(world)


async def _refuse_to_give_up(world: World, master: Host) -> None:
    await world.refuse("role", "set", master.name, world.random.choice(["none", "worker"]))
    await world.refuse("node", "remove", master.name, "--yes")
    await world.refuse("leave", on=master)
