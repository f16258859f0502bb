"""Measures backups of volumes against plain restic: `./run bench volumes [CASE]...`.

Three machines with the fake k3s share this host, and no rate limit applies. Each case fills a volume with random data.
Plain restic creates a repository in a local directory and backs up the volume. Then `kairos volume backup` does the
same, with both copies. Then 1 % of the files, chosen at random, get new content.

The case `freeze` backs up a 50 MB SQLite database ten times, while a process in a pod's cgroup writes to it.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import shutil
import time
from collections.abc import Awaitable
from pathlib import Path

import click
from backup import Meter

from kairos_app.cli.output import format_columns
from kairos_testing.agents import Agent
from kairos_testing.fleets import LabFleet
from kairos_testing.lab import Lab
from kairos_testing.volumes import BANK, add_fake_volume, fetch_restic

CASES = {"200MB": (200, 1_000_000), "2GB": (2000, 1_000_000), "100000files": (100_000, 4000)}
"""The number of files and their size. A directory has 100 files."""

HEADINGS = ("CASE", "RESTIC", "KAIROS", "RATIO", "SENT AFTER 1 %", "PER COPY", "AGENT", "HOLDER")
HOME = "/var/lib/rancher/volumes"

POD = """
top=/sys/fs/cgroup; [ -e $top/cgroup.controllers ] || top=$top/freezer
group=$top/kubepods/pod00000000-0000-0000-0000-000000000001
mkdir -p $group /run/data; echo $$ >$group/cgroup.procs
exec unshare --mount sh -ec 'mount --bind "$0" /run/data; exec python -c "$1" /run/data/db 48000 >/run/transfers' "$@"
"""


def write_files(directory: Path, numbers: list[int], size: int) -> None:
    for number in numbers:
        file = directory / f"{number // 100}/{number}"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(os.urandom(size))
    os.sync()


async def timed(work: Awaitable[object]) -> float:
    began = time.monotonic()
    await work
    return time.monotonic() - began


async def measure(fleet: LabFleet, case: str, restic: Path) -> tuple[str, ...]:
    master, node, holder = fleet.nodes
    (count, size), name, path = CASES[case], case.lower(), f"{HOME}/{case}"
    await asyncio.to_thread(write_files, node.machine.path(path), list(range(count)), size)
    await add_fake_volume(master.machine, name, node.name, path)

    plain = f"{restic} --quiet --repo {HOME}/plain --cache-dir {HOME}/plain/cache"
    script = f"export RESTIC_PASSWORD=plain; {plain} init && {plain} backup {path}"
    baseline = await timed(node.machine.run("sh", "-c", script, timeout=1800))
    shutil.rmtree(node.machine.path(f"{HOME}/plain"))
    await asyncio.to_thread(os.sync)

    meters = [Meter(each.machine) for each in (node, holder)]
    sampling = [asyncio.create_task(each.run()) for each in meters]
    first = await timed(fleet.kairos("volume", "backup", name))
    await asyncio.to_thread(
        write_files, node.machine.path(path), random.Random(1).sample(range(count), count // 100), size
    )
    before = meters[0].sent()
    await fleet.kairos("volume", "backup", name)
    share = 100 * (meters[0].sent() - before) / (count * size)
    for task in sampling:
        task.cancel()
    shutil.rmtree(node.machine.path(path))
    peaks = (f"{each.before / 1e6:.0f} to {each.peak / 1e6:.0f} MB" for each in meters)
    return (
        case,
        f"{baseline:.1f} s",
        f"{first:.1f} s",
        f"{first / baseline:.2f}",
        f"{share:.2f} %",
        f"{share / 2:.2f} %",
        *peaks,
    )


async def measure_freezes(fleet: LabFleet) -> None:
    master, node, _ = fleet.nodes
    path = f"{HOME}/bank"
    node.machine.path(path).mkdir(parents=True)
    await add_fake_volume(master.machine, "bank", node.name, path)
    writer = await node.machine.start("sh", "-ec", POD, "pod", path, BANK)
    while not (log := node.machine.path("/run/transfers")).exists() or not log.stat().st_size:
        if not writer.is_running:
            raise click.ClickException(writer.last_lines())
        await asyncio.sleep(0.5)
    for _ in range(10):
        await fleet.kairos("volume", "backup", "bank")
    backups = json.loads(await fleet.kairos("volume", "list", "bank", "--json"))
    rows = [(f"{each['size'] / 1e6:.0f} MB", f"{each['frozen_ms'] / 1000:.2f} s", each["live"]) for each in backups]
    print(format_columns(("WITH ITS LOG", "FREEZE", "INCONSISTENT"), rows[::-1]))


async def run(cases: tuple[str, ...], restic: Path) -> None:
    settings = {"restic": str(restic), "enable": False, "speed_mb": 0}
    async with Lab(0, containers=True) as lab:
        fleet = await LabFleet.create(lab)
        agents: list[Agent] = [await fleet.add(name, volumes=settings) for name in ("master", "node", "holder")]
        await asyncio.gather(*(agent.start() for agent in agents))
        await fleet.wait_until_ready()
        # The first backup loads the plugin's code on all machines.
        agents[1].machine.path(f"{HOME}/empty").mkdir(parents=True)
        await add_fake_volume(agents[0].machine, "empty", agents[1].name, f"{HOME}/empty")
        await fleet.kairos("volume", "backup", "empty")
        if rows := [await measure(fleet, case, restic) for case in cases if case in CASES]:
            print(format_columns(HEADINGS, rows))
        if "freeze" in cases:
            await measure_freezes(fleet)


@click.command(help=__doc__)
@click.argument("cases", nargs=-1, type=click.Choice([*CASES, "freeze"]))
def main(cases: tuple[str, ...]) -> None:
    asyncio.run(run(cases or (*CASES, "freeze"), fetch_restic()))


if __name__ == "__main__":
    main()
