"""The step in which the masters get other addresses. It needs virtual time, where Kubernetes does not use the VPN."""

from typing import cast

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.steps.backups import back_up
from kairos_testing.lifecycle.world import World
lazy from kairos_testing.virtual.lab import VirtualLab

RESTORE = ("restore", "--yes")


async def change(world: World) -> None:
    """The operator does what lost-master.md says: nothing, or with etcd a restore, which must keep all objects."""
    if world.adoption is not None:
        world.terminal.note("  the addresses stay, because the owner's own files for k3s name them")
        return
    with world.without_fault():
        await back_up(world)
    if await move_masters(world):
        await perform(world, *RESTORE, seconds=10, needs=world.live)
        world.model.restore(world.model.contents)
    world.api.forget_kubeconfig()


async def move_masters(world: World) -> bool:
    """Restart all masters with other addresses. Return True if their etcd cannot follow."""
    masters = await world.masters()
    await membership.switch_off(world, *masters)
    for host in masters:
        cast("VirtualLab", world.lab).change_address(host.machine)
        world.terminal.note(f"  {host.name}: starts with the address {host.machine.ipv4}")
        await host.power_on()
    world.api.forget_kubeconfig()

    async def have_started() -> bool:
        states = [await _engine_of(host) for host in masters]
        return set(states) in ({"ready"}, {"failed"})

    await world.until("the masters are ready, or have failed", have_started)
    return await _engine_of(masters[0]) == "failed"


async def _engine_of(host: Host) -> str:
    status = await host.get("status")
    return str(status["me"]["engine"]) if status else ""
