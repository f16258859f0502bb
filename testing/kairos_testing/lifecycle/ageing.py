"""Lets a cluster age in virtual time, checks that nothing expires or grows, and then restores it."""

from __future__ import annotations

import asyncio
import json
import math
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from cryptography import x509

from kairos_testing.images import oci_archive
from kairos_testing.lifecycle import growth, membership, notifications
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.growth import Gauge, Sizes
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.image_recovery import remember_push
from kairos_testing.lifecycle.kubernetes_api import ApiUnavailable, KubernetesApi
from kairos_testing.lifecycle.model import Violation, data_file
from kairos_testing.lifecycle.observation import Row
from kairos_testing.lifecycle.removals import KEPT
from kairos_testing.lifecycle.runner import Result, play_in, play_move
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.steps import applications, backups, images, objects
from kairos_testing.lifecycle.virtual import LOGS, new_world, run_life
from kairos_testing.lifecycle.world import World
from kairos_testing.lifecycle.years import DAY, HOUR, NEW_IMAGE, YEAR, Period
from kairos_testing.virtual import VirtualRunner

if TYPE_CHECKING:
    from kairos_testing.virtual.lab import VirtualLab

RECENT = 2 * HOUR
"""The greatest age of the newest backup. One is due every hour, and an overdue one is taken immediately."""

_IMAGE = "shop:1"
_RENEWED = "the certificates of Kubernetes are renewed"
_OF_AGENTS = ("entries", "tasks", "sockets")


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The cluster at the end of a period. `renewals` counts those of Kairos on the machine that has had fewest."""

    age: float
    sizes: Sizes
    backups: int
    volume_backups: int
    renewals: int
    https_serial: int


def age(  # noqa: PLR0913 - keyword options
    runner: VirtualRunner,
    seed: int,
    calendar: Sequence[Period],
    *,
    timing: int = 0,
    logs: Path | None = None,
    is_verbose: bool = False,
) -> Result:
    """Like `play_virtual`, for a calendar. The result's `summary` is a table of the sizes. Raises LabError."""
    return run_life(runner, _life, (seed, calendar, is_verbose), timing=timing, logs=logs)


async def _life(lab: VirtualLab, seed: int, calendar: Sequence[Period], is_verbose: bool) -> Result:
    world = await new_world(lab, seed, is_verbose=is_verbose)
    samples: list[Sample] = []
    story = partial(_live, world, lab, calendar, samples)
    result = await play_in(world, seed, (), lab.directory / LOGS, then=story)
    return replace(result, summary=table_of(samples))


def table_of(samples: Sequence[Sample]) -> str:
    """Return a row for each sample, with the sizes of the machine that has most."""
    rows: list[Sequence[object]] = [("day", *growth.SLACK, "backups", "of volume", "renewals")]
    for each in samples:
        sizes = [growth.largest(each.sizes, unit) for unit in growth.SLACK]
        rows.append((round(each.age / DAY), *sizes, each.backups, each.volume_backups, each.renewals))
    return "\n".join("".join(f"{cell:>10}" for cell in row) for row in rows)


async def _live(world: World, lab: VirtualLab, calendar: Sequence[Period], samples: list[Sample]) -> None:
    await membership.ensure_workers(world, 2)
    await play_moves(world, ("access", NEW_IMAGE, "volume-backup"))
    seconds = 0.0
    try:
        for period in calendar:
            await stay_away(world, lab, period)
            seconds += period.seconds
            world.terminal.note(f"day {seconds / DAY:.0f}")
            await check(world)
            samples.append(await examine(world, period, seconds))
            await play_moves(world, period.moves)
        await _lose_master(world, lab)
    except ApiUnavailable as error:
        raise Violation(f"a healthy cluster does not answer: {error}") from None
    _require_renewals(samples)
    _require_bounds(samples)


async def play_moves(world: World, moves: Sequence[str]) -> None:
    """Play the moves of a calendar."""
    for name in moves:
        if name == NEW_IMAGE:
            await _push(world)
        else:
            await play_move(world, Move(name, world.random.randrange(1000)))


async def _push(world: World) -> None:
    """Push another build under the same tag. This operator never prunes."""
    archive = world.new_path("image.tar")
    archive.write_bytes(oci_archive(_IMAGE, [images.BASE, {"/app": world.random.randbytes(100_000)}]))
    remember_push(world, _IMAGE, archive, await world.terminal.run("image", "push", str(archive)))
    await check(world)


async def stay_away(world: World, lab: VirtualLab, period: Period) -> None:
    """Let a period pass without the laptop. The application writes to its volume before each jump."""
    if not period.has_power:
        await _switch_all_off(world, lab, period.seconds)
        return
    [(claim, volume)] = (await world.volumes()).items()
    file = world.hosts[volume.node].machine.path(str(data_file(claim)))
    await world.laptop.power_off()
    jumps = math.ceil(period.seconds / period.jump)
    for _ in range(jumps):
        file.write_text(f"{world.number()}\n")
        await lab.pass_time(period.seconds / jumps, jump=period.seconds)
    await world.laptop.power_on()


async def _switch_all_off(world: World, lab: VirtualLab, seconds: float) -> None:
    began = time.time()
    hosts = [*world.live, world.laptop]
    world.terminal.note(f"  all machines: no power for {seconds / DAY:.0f} days")
    await asyncio.gather(*(host.power_off() for host in hosts))
    await lab.skip(seconds)
    for host in hosts:
        await host.power_on()
    await check(world)
    notifications.record_move(world, began, is_troubled=True, restarts_agents=True)


async def examine(world: World, period: Period, seconds: float) -> Sample:
    """Check all that has a date, and measure the machines."""
    [claim] = world.model.contents.claims
    of_cluster = await _recent_backups(world, period, "backup", "list")
    of_volume = await _recent_backups(world, period, "volume", "list", claim)
    await KubernetesApi(world.laptop, world.terminal).ask("GET", "/api/v1/nodes")  # with a new kubeconfig
    [application] = await applications.published(world)
    certificate = await applications.trusted_certificate(world, application)
    for host in world.live:
        _require_valid_certificates(host)
    return Sample(
        age=seconds,
        sizes=await _measure(world),
        backups=len(of_cluster),
        volume_backups=len(of_volume),
        renewals=min(_agent_log(host).count(_RENEWED) for host in world.live),
        https_serial=certificate.serial_number,
    )


async def _recent_backups(world: World, period: Period, *words: str) -> list[Row]:
    """Return a list of backups. Raises Violation unless the schedule has run until now."""
    command = " ".join(("kairos", *words))

    async def listed() -> list[Row]:
        rows = json.loads(await world.terminal.read(*words, "--json") or "[]")
        return rows if any(time.time() - row["time"] < RECENT for row in rows) else []

    rows = await world.until(f"`{command}` has a backup of the last {RECENT // HOUR} hours", listed)
    taken = sum(time.time() - row["time"] < period.seconds for row in rows)
    due = min(KEPT, period.seconds // period.jump)
    if taken < due / 2:  # a jump can come just before a backup is due, or while one is taken
        raise Violation(f"`{command}` has {taken} backups of the last {period.seconds / DAY:g} days instead of {due:g}")
    return rows


def _require_valid_certificates(host: Host) -> None:
    files = sorted(host.machine.path("/var/lib/rancher/k3s").glob("*/**/*.crt"))
    if not files:
        raise Violation(f"{host.name} has no certificates of Kubernetes")
    for file in files:
        end = x509.load_pem_x509_certificate(file.read_bytes()).not_valid_after_utc
        if end.timestamp() < time.time():
            raise Violation(f"the certificate {file} expired on {end:%F}")


def _agent_log(host: Host) -> str:
    return (host.machine.directory / "log/agent.log").read_text(errors="replace")


async def _measure(world: World) -> Sizes:
    from kairos_testing.virtual.footprint import footprint_of  # only the simulation can import it

    sizes = {}
    for host in (*world.live, world.laptop):
        status = await world.until(f"the agent of {host.name} answers", partial(host.get, "status"))
        sizes[Gauge(host.name, "entries")] = status["entries"]
        for (unit, place), size in footprint_of(host.machine).items():
            sizes[Gauge(host.name, unit, place)] = size
    return sizes


def _require_renewals(samples: Sequence[Sample]) -> None:
    """Certificates last a year at most, so a longer life has seen renewals of both kinds."""
    last = samples[-1]
    if last.age > YEAR and not last.renewals:
        raise Violation("Kairos has never renewed the certificates of Kubernetes on one of the machines")
    if last.age > YEAR and last.https_serial == samples[0].https_serial:
        raise Violation("the application still has its first certificate")


def _require_bounds(samples: Sequence[Sample]) -> None:
    """Compare the last year with the earlier ones, except the first, in which backups still pile up as they should."""
    end = samples[-1].age
    if end >= 3 * YEAR:
        earlier = [each.sizes for each in samples if YEAR < each.age <= end - YEAR]
        problems = growth.grown(earlier, [each.sizes for each in samples if end - YEAR < each.age])
    else:
        problems = growth.grown([each.sizes for each in samples[:-1]], [samples[-1].sizes], _OF_AGENTS)
    if problems:
        raise Violation("\n".join(problems))


async def _lose_master(world: World, lab: VirtualLab) -> None:
    """The master loses its disk, and the operator restores the newest scheduled backup on a worker."""
    contents = world.model.contents
    written = time.time()
    await lab.pass_time(HOUR, jump=HOUR)

    async def is_copied() -> bool:
        rows = json.loads(await world.terminal.read("backup", "list", "--json") or "[]")
        return any(row["time"] > written and len(row["copies"]) > 1 for row in rows)

    await world.until("a worker has the next scheduled backup", is_copied)
    await objects.create_object(world)  # this one is in no backup
    [master] = await world.masters()
    await membership.switch_off(world, master, loses_disk=True)
    await world.terminal.run("restore", "--yes")
    world.model.restore(contents)
    await world.until("a master is ready", world.has_ready_master)
    await backups.clear_away(world, [master])
    await check(world)
    for name in await applications.published(world):
        await applications.trusted_certificate(world, name)
