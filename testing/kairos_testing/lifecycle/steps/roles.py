"""The step that changes a machine's role."""

from __future__ import annotations

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.steps.backups import require_masters
from kairos_testing.lifecycle.steps.masters import grow, promote_worker, refuse_needed_master
from kairos_testing.lifecycle.world import World


async def set_role(world: World) -> None:
    """A worker leaves Kubernetes and returns, or one of three masters becomes a worker.

    The operator first tries to give up a master that the cluster needs, which must be refused.
    """
    await world.random.choice([_pause_worker, _demote_master])(world)


async def _pause_worker(world: World) -> None:
    [host] = await membership.ensure_workers(world, 1)
    await refuse_needed_master(world)
    await _change(world, host, "none")
    await world.terminal.run("role", "set", host.name, "auto")


async def _demote_master(world: World) -> None:
    if len(await world.masters()) < 3:
        with world.without_fault():
            await grow(world)
        await check(world)
    await refuse_needed_master(world)
    masters = await world.masters()
    host = world.random.choice(masters)
    masters.remove(host)
    if await _role_of(host) == "master/clusterinit":
        await world.refuse("role", "set", host.name, "worker")
        await _change(world, host, "none")
    await _change(world, host, "worker")
    world.set_to_worker.add(host.name)
    await require_masters(world, masters)
    if not world.lost:
        await check(world)
        await promote_worker(world, masters)


async def _change(world: World, host: Host, role: str) -> None:
    """Give a machine a role for which its Node is deleted, and wait until it is ready in that role."""
    await perform(world, "role", "set", host.name, role, needs=[host])

    async def has_role() -> bool:
        return await _role_of(host) == role

    await world.until(f"{host.name} is ready with the role {role}", has_role)


async def _role_of(host: Host) -> str | None:
    """Return the role of a machine that is ready."""
    status = await host.get("status")
    return status["me"]["role"] if status and status["phase"] == "ready" else None
