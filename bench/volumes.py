"""Measures backups of volumes against plain restic: `./run bench volumes [CASE]...`.

Three machines with the fake k3s share this host, and no rate limit applies. Each case fills a volume with random data.
Plain restic creates a repository in a local directory and backs up the volume. Then `kairos volume backup` does the
same, with both copies. Then 1 % of the files, chosen at random, get new content.

The case `holder` measures how much memory two nodes without volumes keep after three backups of another node's 200 MB.
An agent returns its free memory every ten minutes; here, a signal makes it do that at once.

The case `freeze` backs up a 50 MB SQLite database ten times, while a process in a pod's cgroup writes to it.
"""

from __future__ import annotations

import asyncio
import compileall
import json
import os
import random
import re
import shutil
import signal
import time
from collections.abc import Awaitable
from pathlib import Path

import click
import kairos_volumes
from backup import Meter
from kairos_volumes.holding.room import STREAM_TIME

from kairos_app.cli.output import format_columns
from kairos_testing.agents import CONFIG, Agent
from kairos_testing.fleets import LabFleet
from kairos_testing.lab import Lab
from kairos_testing.volumes import BANK, add_fake_volume, fetch_restic

CASES = {"200MB": (200, 1_000_000), "2GB": (2000, 1_000_000), "100000files": (100_000, 4000)}
"""The number of files and their size. A directory has 100 files."""

HEADINGS = ("CASE", "RESTIC", "KAIROS", "RATIO", "NODE SENDS", "ALL SEND", "AGENT", "HOLDER")
HOME = "/var/lib/rancher/volumes"

TRIM_ON_SIGNAL = """
import signal, sys
if "start" in sys.orig_argv:
    signal.signal(signal.SIGUSR1, lambda *_: sys.modules["kairos_core.host.memory"].give_back())
"""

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
    (count, size) = CASES[case]
    name = case.lower()
    path = f"{HOME}/{case}"
    await asyncio.to_thread(write_files, node.machine.path(path), list(range(count)), size)
    await add_fake_volume(master.machine, name, node.name, path)

    plain = f"{restic} --quiet --repo {HOME}/plain --cache-dir {HOME}/plain/cache"
    script = f"export RESTIC_PASSWORD=plain; {plain} init && {plain} backup {path}"
    baseline = await timed(node.machine.run("sh", "-c", script, timeout=1800))
    shutil.rmtree(node.machine.path(f"{HOME}/plain"))
    await asyncio.to_thread(os.sync)

    meters = [Meter(each.machine) for each in (node, holder, master)]
    sampling = [asyncio.create_task(each.run()) for each in meters]
    first = await timed(fleet.kairos("volume", "backup", name))
    await asyncio.to_thread(
        write_files, node.machine.path(path), random.Random(1).sample(range(count), count // 100), size
    )
    before = [each.sent() for each in meters]
    await fleet.kairos("volume", "backup", name)
    shares = [100 * (each.sent() - sent) / (count * size) for each, sent in zip(meters, before, strict=True)]
    for task in sampling:
        task.cancel()
    shutil.rmtree(node.machine.path(path))
    peaks = (f"{each.before / 1e6:.0f} to {each.peak / 1e6:.0f} MB" for each in meters[:2])
    return (
        case,
        f"{baseline:.1f} s",
        f"{first:.1f} s",
        f"{first / baseline:.2f}",
        f"{shares[0]:.2f} %",
        f"{sum(shares):.2f} %",
        *peaks,
    )


def memory_of(pid: int) -> tuple[float, float]:
    """Return the MB of a process' own memory, and of its resident set, which includes the code of shared libraries."""
    sizes = dict(re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text()))
    return int(sizes["RssAnon"]) * 1024 / 1e6, int(sizes["VmRSS"]) * 1024 / 1e6


async def at_rest(agents: list[Agent]) -> list[tuple[float, float]]:
    """Return the memory of each agent after it has closed its streams and returned its free memory."""
    await asyncio.sleep(2 * STREAM_TIME + 1)
    pids = [await each.process.pid() for each in agents if each.process]
    for pid in pids:
        os.kill(pid, signal.SIGUSR1)
    await asyncio.sleep(2)
    return list(map(memory_of, pids))


async def measure_holders(fleet: LabFleet) -> None:
    """Measure two workers that hold a volume. One fetches it from the node, and passes it on to the other."""
    master, node, *holders = fleet.nodes
    before = await at_rest(holders)
    (count, size) = CASES["200MB"]
    path = f"{HOME}/held"
    await asyncio.to_thread(write_files, node.machine.path(path), list(range(count)), size)
    await add_fake_volume(master.machine, "held", node.name, path)
    for _ in range(3):
        await fleet.kairos("volume", "backup", "held")
        await asyncio.to_thread(write_files, node.machine.path(path), list(range(count // 100)), size)
    rows = [
        (each.name, *(f"{old:.2f} {new - old:+.2f} MB" for old, new in zip(first, last, strict=True)))
        for each, first, last in zip(holders, before, await at_rest(holders), strict=True)
    ]
    print(format_columns(("HOLDER", "ANONYMOUS", "RESIDENT"), rows))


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


async def start(lab: Lab, restic: Path, program: str = "kairos", **machines: bool) -> LabFleet:
    """Start a machine for each name. Those with the value True hold the backups of others."""
    fleet = await LabFleet.create(lab)
    (lab.directory / "probe").mkdir()
    (lab.directory / "probe/sitecustomize.py").write_text(TRIM_ON_SIGNAL)
    for name, holds in machines.items():
        volumes = {"restic": str(restic), "enable": False, "speed_mb": 0, "hold": holds}
        agent = await fleet.add(name, volumes=volumes)
        environment = {"PYTHONPATH": str(lab.directory / "probe")}
        agent.process = await agent.machine.start(program, "start", "--config", CONFIG, env=environment)
    await fleet.wait_until_ready()
    return fleet


async def run(cases: tuple[str, ...], restic: Path) -> None:
    if "holder" in cases:
        compileall.compile_dir(Path(kairos_volumes.__file__).parent, quiet=1)  # as on an installed node
        async with Lab() as lab:
            await measure_holders(await start(lab, restic, master=False, node=False, one=True, two=True))
    if set(cases) == {"holder"}:
        return
    async with Lab(0, containers=True) as lab:
        fleet = await start(lab, restic, master=True, node=True, holder=True)
        master, node, _ = fleet.nodes
        # The first backup loads the plugin's code on all machines.
        node.machine.path(f"{HOME}/empty").mkdir(parents=True)
        await add_fake_volume(master.machine, "empty", node.name, f"{HOME}/empty")
        await fleet.kairos("volume", "backup", "empty")
        if rows := [await measure(fleet, case, restic) for case in cases if case in CASES]:
            print(format_columns(HEADINGS, rows))
        if "freeze" in cases:
            await measure_freezes(fleet)


@click.command(help=__doc__)
@click.argument("cases", nargs=-1, type=click.Choice([*CASES, "holder", "freeze"]))
def main(cases: tuple[str, ...]) -> None:
    asyncio.run(run(cases or (*CASES, "holder", "freeze"), fetch_restic()))


if __name__ == "__main__":
    main()
