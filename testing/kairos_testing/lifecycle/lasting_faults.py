"""The faults that last until the owner must have a message, and pairs of them that overlap.

Each is a context manager, which heals the fault when it exits.

Pairs play only in virtual time. They strike different machines, in either order and up to 17 minutes apart.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager

from kairos_testing.lifecycle.adapter import processes
from kairos_testing.lifecycle.broken_workloads import crashing_deployment, failing_cron_job
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.membership import ensure_workers
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.notifications import add_destination, history_of, live_senders, pass_time
from kairos_testing.lifecycle.reporting import DISK, OFFLINE, REPORT_TIME, Expected, is_reported
from kairos_testing.lifecycle.world import World

Fault = Callable[[World, Host], AbstractAsyncContextManager[Expected]]

GAPS = (0.0, 30.0, 110.0, 360.0, 1000.0)
"""Seconds between the two faults: together, before the first one's message, shortly after it, and long after it."""

_ONSET = 60.0
"""Seconds after a fault in which no time is skipped, so that Kubernetes notices it."""

_JUMP = 12.0
"""Seconds to skip at a time. A sender still makes each of its checks."""


@asynccontextmanager
async def without_power(world: World, host: Host) -> AsyncIterator[Expected]:
    await host.power_off()
    yield Expected(f"{host.name} has no power", time.time(), host.name, OFFLINE)
    await host.power_on()


@asynccontextmanager
async def cut_off(world: World, host: Host) -> AsyncIterator[Expected]:
    """Both sides still reach the webhook."""
    hosts = [*world.laptops, *world.live, *world.neighbours]
    await world.lab.partition([host.machine], [each.machine for each in hosts if each is not host])
    outages = [host.outages]
    if len(world.live) == 2 and host in world.live:  # to a master, this is the loss of its only worker
        outages = [*outages, *(each.kubelet_outages for each in world.live if not _is_master(world, each))]
    for each in outages:
        each.begin()
    yield Expected(f"{host.name} is cut off", time.time(), host.name, OFFLINE)
    await asyncio.gather(*(each.machine.link.block(()) for each in hosts))
    for each in outages:
        each.end()


def _is_master(world: World, host: Host) -> bool:
    process = world.engine.running(host.machine)
    return process is not None and process.is_master


@asynccontextmanager
async def with_full_disk(world: World, host: Host) -> AsyncIterator[Expected]:
    await host.fill_disk()
    yield Expected(f"the disk of {host.name} is full", time.time(), host.name, DISK)
    await host.free_disk()


@asynccontextmanager
async def _with_hung_kubernetes(world: World, host: Host) -> AsyncIterator[Expected]:
    """Soon after a restore, Kairos ends this fault itself, because it then restarts a Kubernetes that fails."""
    starts = len(world.engine.starts(host.machine))

    def was_restarted() -> bool:
        return len(world.engine.starts(host.machine)) > starts

    await _signal_kubernetes(host, "SIGSTOP")
    host.kubelet_outages.begin()
    yield Expected(f"Kubernetes hangs on {host.name}", time.time(), host.name, has_ended=was_restarted)
    await _signal_kubernetes(host, "SIGCONT")
    host.kubelet_outages.end()


async def _signal_kubernetes(host: Host, name: str) -> None:
    for pid in [path.name for path, line in processes(host.machine) if "kairos_testing.k3s" in line]:
        await host.machine.run("python", "-c", f"import os, signal; os.kill({pid}, signal.{name})")


@asynccontextmanager
async def _with_crash_loop(world: World, host: Host) -> AsyncIterator[Expected]:
    name = f"crashing-{world.number()}"
    async with crashing_deployment(world, name, await world.node_of(host)):
        yield Expected(f"the Deployment {name} is in a crash loop", time.time(), name)


@asynccontextmanager
async def _with_failed_job(world: World, host: Host) -> AsyncIterator[Expected]:
    name = f"failing-{world.number()}"
    async with failing_cron_job(world, name):
        yield Expected(f"the CronJob {name} has failed", time.time(), name)


_FIRST: dict[str, Fault] = {
    "lasting-power-cut": without_power,
    "lasting-partition": cut_off,
    "lasting-full-disk": with_full_disk,
}
_IN_KUBERNETES: dict[str, Fault] = {
    "hung-kubernetes": _with_hung_kubernetes,
    "crash-loop": _with_crash_loop,
    "failed-job": _with_failed_job,
}
OVERLAPPING: dict[str, Fault] = {
    "second-power-cut": without_power,
    "second-full-disk": with_full_disk,
    **_IN_KUBERNETES,
}
"""The faults that can overlap with a lasting one. They need virtual time."""


async def overlap(world: World, lasting: str, other: str) -> None:
    """Two faults strike different machines, in either order, until both are reported. Raises Violation."""
    random = world.random
    masters = await world.masters()
    await ensure_workers(world, max(1, 3 - len(masters)))
    # Nobody can see a fault in Kubernetes without an API server.
    spares_masters = other in _IN_KUBERNETES and len(masters) < 3
    host = random.choice(await world.workers() if spares_masters else world.live)
    other_host = random.choice([each for each in world.live if each is not host])
    if not set(live_senders(world)) - {host, other_host}:
        await add_destination(world)
    faults = [_FIRST[lasting](world, host), OVERLAPPING[other](world, other_host)]
    random.shuffle(faults)
    gap = random.choice(GAPS)
    async with faults[0] as first:
        world.terminal.note(f"  {first.fault}")
        while time.time() < first.since + gap:
            await _wait_a_little(world, first)
        async with faults[1] as second:
            world.terminal.note(f"  {second.fault}")
            await _require_messages(world, [first, second])
    world.terminal.note("  both faults are over")


async def _require_messages(world: World, faults: Sequence[Expected]) -> None:
    while missing := [each for each in faults if not (each.has_ended() or is_reported(history_of(world), each))]:
        if time.time() > missing[0].since + REPORT_TIME:
            raise Violation(f"after {REPORT_TIME:.0f} s, no message says that {missing[0].fault}")
        await _wait_a_little(world, faults[-1])


async def _wait_a_little(world: World, latest: Expected) -> None:
    await pass_time(world, _JUMP if time.time() > latest.since + _ONSET else 0.0)
