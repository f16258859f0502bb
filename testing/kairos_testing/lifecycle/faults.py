"""The faults. Each strikes during a command or between two steps, and most heal before they return.

`DURING` names those that can strike during a step, and `BETWEEN` those between steps. Each seed has one of `LASTING`,
which last for minutes.
"""

from __future__ import annotations

import asyncio
import signal

from kairos_testing.lab import Process
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.lasting_faults import Fault, cut_off, with_full_disk, without_power
from kairos_testing.lifecycle.membership import ensure_workers, set_up_laptop, switch_off
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.new_bridge import require_same_problems
from kairos_testing.lifecycle.notifications import add_destination, live_senders
from kairos_testing.lifecycle.reporting import DISK_TIME, LOSS_TIME
from kairos_testing.lifecycle.rollback import rolled_back_disk
from kairos_testing.lifecycle.time_faults import OUTAGE, blackout, freeze, suspend, wrong_clock
from kairos_testing.lifecycle.world import Disturbance, World

LONG_OUTAGE = 35.0
"""Seconds within which a master declares a silent machine lost."""


async def power_cut(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """One machine, or all of them, lose power."""
    hosts = world.live if world.random.random() < 0.3 else [world.random.choice(world.live)]
    await asyncio.gather(*(host.power_off() for host in hosts))
    await _last(world, f"{', '.join(host.name for host in hosts)}: no power")
    await asyncio.gather(*(host.power_on() for host in hosts))


async def partition(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """One machine, or the laptop, is cut off from the others."""
    await _hold(world, cut_off, world.random.choice([world.working_laptop, *world.live]))


async def full_disk(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """The disk with a machine's state directory is full."""
    await _hold(world, with_full_disk, world.random.choice(world.live))


async def lost_disk(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """A worker dies. The operator lets a rollout skip it, and replaces or removes it after the step."""
    if command is None:
        bystanders = await ensure_workers(world, 1)
    if not bystanders:
        await power_cut(world, command, bystanders)
        return
    host = world.random.choice(bystanders)
    await switch_off(world, host, loses_disk=True)
    world.lost.append(host)
    for kind in ("kubernetes", "agent", "settings", "restart"):
        if (rollout := await world.rollout(kind)) and rollout["status"] == "running":
            await world.terminal.run("rollout", "resume", kind, "--skip", host.name, "--no-wait")


async def killed_command(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """The operator presses Ctrl-C, or the command is killed."""
    number = world.random.choice([signal.SIGINT, signal.SIGKILL])
    if command is not None and command.is_running:
        world.terminal.note(f"  the command gets {number.name}")
        await command.kill(number)


async def long_absence(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """A worker stays off for several steps."""
    [host] = await ensure_workers(world, 1)
    await switch_off(world, host)
    world.model.left_with.setdefault(host.name, world.model.definition)
    world.absent[host.name] = world.random.randint(2, 4)


async def long_power_cut(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """One of at least three machines is off for so long that failover must replace its pod."""
    masters = await world.masters()
    workers = await ensure_workers(world, max(1, 3 - len(masters)))
    host = world.random.choice([*workers, *(masters if len(masters) >= 3 else ())])
    others = [each for each in world.live if each is not host]
    has_majority = 2 * len(others) > len(world.hosts)
    has_room = any(each.name not in world.model.contents.cordons for each in others)
    pod = world.pod_of(host)
    await switch_off(world, host)
    await asyncio.sleep(LONG_OUTAGE)
    if world.engine.reports_replaced_pods and world.lab.is_virtual and has_majority and has_room:
        is_replaced = any(pod in world.engine.replaced_pods(each.machine) for each in others)
        if not is_replaced:
            raise Violation(f"the pod of {host.name} is not replaced {LONG_OUTAGE:.0f} s after its loss was noticed")
        world.terminal.note(f"  {host.name}: its pod is replaced")
    world.terminal.note(f"  {host.name}: switched on")
    await host.power_on()


async def stopped_agent(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """The agent of one of at least three machines is stopped for a while, and its Kubernetes keeps running."""
    await ensure_workers(world, max(1, 3 - len(await world.masters())))
    host = world.random.choice(world.live)
    world.terminal.note(f"  {host.name}: the agent is stopped for {LONG_OUTAGE:.0f} s")
    host.agent_stops.begin()
    await host.stop_agent_for(LONG_OUTAGE)
    host.agent_stops.end()


async def lasting_power_cut(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """A machine is off for so long that the owner must get a message."""
    await _hold_and_compare(world, without_power, await _watched_machine(world), LOSS_TIME + 1)


async def lasting_partition(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """A machine is cut off for so long that the owner must get a message. Both sides reach the webhook."""
    await _hold(world, cut_off, await _watched_machine(world), LOSS_TIME + 1)


async def lasting_full_disk(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """A disk is full for so long that the owner must get a message."""
    await _hold_and_compare(world, with_full_disk, await _watched_machine(world), DISK_TIME + 1)


async def _watched_machine(world: World) -> Host:
    """Return any live machine, once two machines can send."""
    await ensure_workers(world, 1)
    if len(live_senders(world)) < 2:
        await add_destination(world)
    return world.random.choice(world.live)


async def new_laptop(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """The laptop is lost. The new one has only the cluster's first file, the operator key and downloaded backups."""
    await set_up_laptop(world)


async def _hold(world: World, fault: Fault, host: Host, seconds: float | None = None) -> None:
    async with fault(world, host) as expected:
        await _last(world, expected.fault, seconds)


async def _hold_and_compare(world: World, fault: Fault, host: Host, seconds: float) -> None:
    async with fault(world, host) as expected:
        await _last(world, expected.fault, seconds)
        await require_same_problems(world)


async def _last(world: World, what: str, seconds: float | None = None) -> None:
    seconds = seconds or world.random.uniform(*OUTAGE)
    world.terminal.note(f"  {what} for {seconds:.0f} s")
    await asyncio.sleep(seconds)


_ANY_TIME = {
    "power-cut": power_cut,
    "partition": partition,
    "full-disk": full_disk,
    "lost-disk": lost_disk,
    "freeze": freeze,
    "suspend": suspend,
    "blackout": blackout,
    "wrong-clock": wrong_clock,
}
DURING: dict[str, Disturbance] = {**_ANY_TIME, "killed-command": killed_command}
LASTING: dict[str, Disturbance] = {
    "lasting-power-cut": lasting_power_cut,
    "lasting-partition": lasting_partition,
    "lasting-full-disk": lasting_full_disk,
}
BETWEEN: dict[str, Disturbance] = {
    **_ANY_TIME,
    **LASTING,
    "long-absence": long_absence,
    "long-power-cut": long_power_cut,
    "stopped-agent": stopped_agent,
    "new-laptop": new_laptop,
    "rolled-back-disk": rolled_back_disk,
}
