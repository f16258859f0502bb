"""Plays a fault to its end, after `interception` has begun it at a step."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable

from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.world import World
from kairos_testing.sweep.plan import Fault

OUTAGES = (2.0, 2.0, 25.0)
"""Seconds without power or disk space. The others notice only the long outage, which costs more CPU time."""

LID_TIME = 150.0
"""Seconds for which the laptop sleeps. That is longer than the timeout of any request."""


async def play_fault(world: World, fault: Fault, host: Host, kill: Callable[[int], None]) -> None:
    """Return when the fault is over. `kill` sends a signal to the process of the step."""
    outage = world.random.choice(OUTAGES)
    match fault:
        case Fault.POWER_CUT:
            await host.power_off()
            await _last(world, f"{host.name}: no power", outage)
            await host.power_on()
        case Fault.LOST_MACHINE:
            await host.destroy()
        case Fault.FULL_DISK:
            await host.fill_disk()
            await _last(world, f"{host.name}: the disk is full", outage)
            await host.free_disk()
        case Fault.KILLED_COMMAND:
            kill(signal.SIGKILL)
        case Fault.CTRL_C:
            kill(signal.SIGINT)
        case Fault.CLOSED_LID:
            await _close_lid(world)
        case Fault.FAILED_WRITE:
            pass  # only that one call has failed


async def _close_lid(world: World) -> None:
    with world.terminal.unattended(True):
        await world.laptop.machine.suspend()  # type: ignore[attr-defined]
        await _last(world, "the laptop sleeps", LID_TIME)
        await world.laptop.machine.resume()
        await asyncio.sleep(2 * world.pause)  # the terminal must look once more


async def _last(world: World, what: str, seconds: float) -> None:
    world.terminal.note(f"  {what} for {seconds:.0f} s")
    await asyncio.sleep(seconds)
