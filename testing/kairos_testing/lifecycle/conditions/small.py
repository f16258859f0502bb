"""The condition `small`: each node is a Raspberry Pi with an SD card. A slow machine must not be taken for lost.

The test is more patient. In a step without a fault, no machine may be shown as offline while its agent runs. A slow
start counts as an outage of the kubelet, unless a rollout has caused it.

In virtual time, each fsync and each start of k3s is slow, and the time jumps while a k3s only waits. After a power cut,
a machine boots with NUL bytes in one state file that it has written shortly before.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, cast

from kairos_testing.k3s import set_start_time
from kairos_testing.lab import Machine
from kairos_testing.lab.limits import limit_cpu, limit_disk, limit_memory, show_memory
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.steps import STEPS
from kairos_testing.lifecycle.world import World

if TYPE_CHECKING:
    from kairos_testing.virtual.lab import SimulatedMachine, VirtualLab

MEMORY = 900 << 20
"""Bytes that the kernel of a machine with 1 GB can use."""

AVAILABLE_MEMORY = 400 << 20
"""Bytes that are left beside k3s and the agent."""

CORES = 0.15
DISK_SPEED = 20_000_000
"""Bytes per second."""

FSYNC_TIME = 3.0
START_TIME = 200.0
"""Seconds that k3s needs to start in virtual time, where a slow CPU cannot be simulated."""

SLOWDOWN = 8.0
"""How many times longer a step takes. A new worker is ready only after two starts: its master's, and its own."""

UNSAVED_FOR = 30.0
"""Seconds for which a card that lies about flushes may keep a write in its cache."""

JUMP = 12.0
"""Seconds to skip at a time. A waiting command must still be able to print a line within 30 s."""

AWAKE = 1.0
"""Seconds between two jumps."""

LOOK = 4.0
"""Seconds between two looks at the status. A lower value finds shorter outages, and costs CPU time."""


@asynccontextmanager
async def small(world: World) -> AsyncIterator[Callable[[Move], AbstractAsyncContextManager[None]]]:
    """A real lab limits the CPU, the memory and the disk. Virtual time has their effects, and a card that lies."""
    world.slow_down(SLOWDOWN)
    watcher = partial(_live_machines_stay_online, world)
    if not world.lab.is_virtual:
        world.preparations.append(_limit)
        yield watcher
        return
    hosts: list[Host] = []  # also those of drills
    world.preparations.append(partial(_simulate_limits, world, hosts))
    following = asyncio.create_task(_follow_slow_starts(world, hosts))
    try:
        yield watcher
    finally:
        following.cancel()


async def _limit(host: Host) -> None:
    await limit_disk(host.machine, DISK_SPEED)
    await limit_cpu(host.machine, CORES)
    await limit_memory(host.machine, MEMORY)
    await show_memory(host.machine, MEMORY, AVAILABLE_MEMORY)


async def _simulate_limits(world: World, hosts: list[Host], host: Host) -> None:
    machine = cast("SimulatedMachine", host.machine)
    machine.set_fsync_time(FSYNC_TIME)
    set_start_time(machine, START_TIME)
    await show_memory(machine, MEMORY, AVAILABLE_MEMORY)
    machine.on_boot.append(partial(_damage_a_recent_file, world, host, Random(world.random.random())))
    hosts.append(host)


async def _follow_slow_starts(world: World, hosts: Sequence[Host]) -> None:
    """Let the time jump while a k3s only waits. Every deadline still passes, but for a fraction of the CPU time."""
    ends: dict[tuple[str, int, int], float] = {}
    async with asyncio.TaskGroup() as tasks:
        while True:
            now = time.monotonic()
            left = []
            for host in [each for each in hosts if each.is_on and world.engine.running(each.machine)]:
                # A disk that goes back in time takes its list of starts along, so their number can repeat.
                start = host.disk, host.rollbacks, len(world.engine.starts(host.machine))
                if start not in ends:
                    ends[start] = now + START_TIME
                    tasks.create_task(_record_kubelet_outage(world, host))
                left.append(ends[start] - now)
            if any(each > 0 for each in left) and all(abs(each) > JUMP for each in left):
                await cast("VirtualLab", world.lab).skip(JUMP)
            await asyncio.sleep(AWAKE)


async def _record_kubelet_outage(world: World, host: Host) -> None:
    """Allow failover to replace the pods of a machine whose k3s is starting, unless a rollout has restarted it."""
    answer = await world.laptop.get("rollouts") or {"rollouts": []}
    rows = (row for each in answer["rollouts"] if each["status"] == "running" for row in each["machines"])
    is_in_rollout = any(row["name"] == host.name and row["step"] in ("applying", "reverting") for row in rows)
    has_just_booted = any(time.time() - each.end < START_TIME for each in host.outages.spans())
    if has_just_booted or not is_in_rollout:
        host.kubelet_outages.begin()
        await asyncio.sleep(START_TIME)
        host.kubelet_outages.end()


async def _damage_a_recent_file(world: World, host: Host, random: Random, machine: Machine) -> None:
    """At the boot after a power cut, fill one of the state files that were written just before it with NUL bytes."""
    since = host.outages.spans()[-1].start - UNSAVED_FOR
    state = machine.path("/var/lib/kairos")
    written_at = cast("SimulatedMachine", machine).written_at
    if recent := [each for each in sorted(state.rglob("*")) if _holds_state(each) and written_at(each) >= since]:
        file = random.choice(recent)
        file.write_bytes(bytes(file.stat().st_size))
        world.zeroed_files.append(file.name)
        world.terminal.note(f"  {host.name}: {file.relative_to(state)} has only NUL bytes")


def _holds_state(file: Path) -> bool:
    is_draft = file.name.startswith(".")  # nothing reads it
    return file.is_file() and not is_draft and file.stat().st_size > 0


@asynccontextmanager
async def _live_machines_stay_online(world: World, move: Move) -> AsyncIterator[None]:
    """In a step without a fault, no machine may be shown as offline while its agent runs."""
    watch = asyncio.create_task(_first_false_outage(world))
    try:
        yield
        if watch.done() and move.name in STEPS and not move.fault:
            raise Violation(f"live_machines_stay_online: {watch.result()} was offline, although its agent ran")
    finally:
        watch.cancel()


async def _first_false_outage(world: World) -> str:
    """Return the name of the first machine that goes offline and returns, without a restart of its agent."""
    starts: dict[str, int] = {}  # by peer: those of its agent when it was last seen online
    offline: set[str] = set()
    while True:
        for row in await world.members():
            peer = row["peer"]
            if not row["alive"]:
                offline.add(peer)
            elif (host := world.hosts.get(row["name"])) and (peer in offline or peer not in starts):
                if starts.get(peer) == host.agent_starts():
                    return host.name
                starts[peer] = host.agent_starts()
                offline.discard(peer)
        await asyncio.sleep(LOOK)
