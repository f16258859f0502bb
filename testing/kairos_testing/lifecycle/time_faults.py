"""The faults that stop machines or change their clocks. Each heals before it returns.

None may cost a backup of the cluster. During a step, a fault lasts for seconds. Between the steps of a virtual life,
one machine stands still for up to two minutes, and all of them for up to three weeks. A wrong clock is five minutes,
three hours or a year off, and a machine that the others outvote must warn of it.

The machines of a real lab share one clock. So there a freeze, by the cgroup freezer, and a blackout are always short,
and the other two faults are left out.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from functools import wraps
from typing import TYPE_CHECKING, cast

from kairos_testing.lab import Process
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.world import Disturbance, World

if TYPE_CHECKING:
    from kairos_testing.virtual.lab import SimulatedMachine, VirtualLab

NEEDS_VIRTUAL_TIME = ("suspend", "wrong-clock")
"""The faults that a real lab cannot play."""

MINUTE = 60.0
HOUR = 60 * MINUTE
DAY = 24 * HOUR
YEAR = 365 * DAY

OUTAGE = (2.0, 12.0)
"""The range of seconds for which a fault lasts. The others notice a loss after about five."""

ABSENCE = (65.0, 130.0)
"""The range of seconds for a stop that outlasts every stream, and the tolerance for clocks."""

LONG = (2 * HOUR, 2 * DAY, 21 * DAY)
"""Seconds for which all machines may stop: beyond the change of keys, the life of ledger entries, and most backups."""

CLOCK_ERRORS = (5 * MINUTE, 3 * HOUR, YEAR)
"""Seconds by which a clock may be wrong. Peers accept ledger entries only with the first of these errors."""

HOUSEKEEPING = 65.0
"""Seconds within which every agent looks for things that have expired."""

BOOT_GAP = (0.0, 15.0)
"""The range of seconds between the boots of two machines after a blackout."""

UNTIL_NTP = (10.0, 70.0)
"""The range of seconds after the last boot until the router is online, and NTP sets the clocks."""

KEPT_BACKUPS = 10
"""The newest backups of the cluster that must outlast a fault. Older ones may expire because new ones are taken."""

_UNITS = (("days", DAY), ("h", HOUR), ("min", MINUTE))


def _keeps_backups(fault: Disturbance) -> Disturbance:
    """Let a fault between two steps raise Violation if it has cost a backup of the cluster."""

    @wraps(fault)
    async def checked(world: World, command: Process | None, bystanders: list[Host]) -> None:
        before = set() if command else set((await _held_backups(world))[:KEPT_BACKUPS])
        await fault(world, command, bystanders)
        before = {each for each in before if not _is_zeroed_everywhere(world, each)}

        async def are_held() -> bool:
            return before.issubset(await _held_backups(world))

        if before:
            await world.until(f"the backups {', '.join(sorted(before))} have holders again", are_held)

    return checked


def _is_zeroed_everywhere(world: World, backup: str) -> bool:
    """Return True if power cuts have destroyed a file of a backup on every live machine."""
    return sum(name.startswith(backup) for name in world.zeroed_files) >= len(world.live)


async def _held_backups(world: World) -> list[str]:
    answer = await world.laptop.get("backups") or {"backups": []}
    return [each["id"] for each in answer["backups"] if each["copies"]]


@_keeps_backups
async def freeze(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """All processes of one machine, or of all, stand still, as under `docker pause`. The clocks go on."""
    hosts, seconds = _choose_stop(world, command, [world.working_laptop, *world.live])
    world.terminal.note(f"  {_names(hosts)}: frozen for {_span(seconds)}")
    for host in hosts:
        await host.machine.freeze()
    await _resume_after(world, hosts, seconds)


@_keeps_backups
async def suspend(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """One machine, or all, sleep, and only their wall clocks go on. Most often it is the laptop."""
    hosts, seconds = _choose_stop(world, command, [world.working_laptop, world.random.choice(world.live)])
    world.terminal.note(f"  {_names(hosts)}: suspended for {_span(seconds)}")
    for host in hosts:
        await _simulated(host).suspend()
    await _resume_after(world, hosts, seconds)


@_keeps_backups
async def blackout(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """All machines lose power, and return one by one. Some have no clock battery, and boot in the past."""
    random = world.random
    is_long = command is None and world.lab.is_virtual
    hosts = [*world.live] if command else [world.laptop, *world.live]  # a command goes on with the laptop's battery
    random.shuffle(hosts)
    seconds = random.choice(LONG) if is_long else random.uniform(*OUTAGE)
    world.terminal.note(f"  {_names(hosts)}: no power for {_span(seconds)}")
    await asyncio.gather(*(host.power_off() for host in hosts))
    await _pass(world, seconds)
    behind = []
    for host in hosts:
        if is_long and host is not world.laptop and random.random() < 0.5:
            _boot_in_the_past(world, host, seconds)
            behind.append(host)
        world.terminal.note(f"  {host.name}: switched on")
        await host.power_on()
        await asyncio.sleep(random.uniform(*BOOT_GAP) if is_long else random.uniform(0, OUTAGE[0]))
    if behind:
        await asyncio.sleep(random.uniform(*UNTIL_NTP))
        _correct_clocks(world, behind)
    if is_long:
        await _outlast_housekeeping(world)


@_keeps_backups
async def wrong_clock(world: World, command: Process | None, bystanders: list[Host]) -> None:
    """The clock of one machine is set wrong, or those of all nodes by a bad time server. Then they are corrected."""
    random = world.random
    hosts = world.live if random.random() < 0.2 else [random.choice([world.working_laptop, *world.live])]
    error = random.choice(CLOCK_ERRORS) * random.choice([1, -1])
    if command is not None and len(world.live) < len(world.hosts):
        error = min(error, 3 * HOUR)  # after a day, the command would not know the machines that are off
    side = "ahead" if error > 0 else "behind"
    world.terminal.note(f"  {_names(hosts)}: the clock is {_span(abs(error))} {side}")
    for host in hosts:
        _simulated(host).set_clock_error(error)
    if command is None:
        is_outvoted = len(hosts) == 1 and len(world.live) > 1  # the laptop has a clock too
        await (_outlast_housekeeping(world) if error > DAY else asyncio.sleep(HOUSEKEEPING))
        if is_outvoted:
            await world.until(f"the status of {hosts[0].name} warns of its clock", lambda: _warns_of_clock(hosts[0]))
    else:
        await asyncio.sleep(random.uniform(*OUTAGE))
    _correct_clocks(world, hosts)


def _choose_stop(world: World, command: Process | None, candidates: Sequence[Host]) -> tuple[list[Host], float]:
    """Return the machines to stop, and for how many seconds. Time can be skipped only if no machine runs."""
    random = world.random
    is_everyone = random.random() < 0.4
    hosts = [*world.laptops, *world.live] if is_everyone else [random.choice(candidates)]
    if command is not None or not world.lab.is_virtual:
        return hosts, random.uniform(*OUTAGE)
    if is_everyone:
        return hosts, random.choice(LONG)
    return hosts, random.uniform(*random.choice([OUTAGE, ABSENCE]))


async def _resume_after(world: World, hosts: Sequence[Host], seconds: float) -> None:
    for host in hosts:
        host.outages.begin()
    with world.terminal.unattended(world.working_laptop in hosts):
        await _pass(world, seconds)
        for host in world.random.sample(hosts, len(hosts)):
            await host.machine.resume()
            host.outages.end()
            await asyncio.sleep(world.random.uniform(0, OUTAGE[0]))
    if seconds in LONG:
        await _outlast_housekeeping(world)


async def _outlast_housekeeping(world: World) -> None:
    """Give the agents time to delete what they should not. Then switch on the absent machines.

    The cluster lists no machine that seems to be off for a day, so the invariants would not hold without them.
    """
    await asyncio.sleep(HOUSEKEEPING)
    while world.absent:
        name, _ = world.absent.popitem()
        world.terminal.note(f"  {name}: switched on")
        await world.hosts[name].power_on()


async def _pass(world: World, seconds: float) -> None:
    if seconds in LONG:
        await cast("VirtualLab", world.lab).skip(seconds)
    else:
        await asyncio.sleep(seconds)


def _boot_in_the_past(world: World, host: Host, outage: float) -> None:
    """Set a clock to 1970, or to the time that fake-hwclock has saved. It does so once an hour."""
    error = world.random.choice([time.time(), outage + world.random.uniform(0, HOUR)])
    world.terminal.note(f"  {host.name}: the clock is {_span(error)} behind")
    _simulated(host).set_clock_error(-error)


def _correct_clocks(world: World, hosts: Sequence[Host]) -> None:
    world.terminal.note(f"  {_names(hosts)}: the clock is corrected")
    for host in hosts:
        _simulated(host).set_clock_error(0.0)


async def _warns_of_clock(host: Host) -> bool:
    status = await host.get("status")
    return status is not None and any("the clock of this machine" in each for each in status["warnings"])


def _simulated(host: Host) -> SimulatedMachine:
    return cast("SimulatedMachine", host.machine)  # importing it would need the virtual lab's dependencies


def _names(hosts: Sequence[Host]) -> str:
    return ", ".join(host.name for host in hosts)


def _span(seconds: float) -> str:
    for unit, length in _UNITS:
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"
