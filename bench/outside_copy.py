"""Measures the copy of a volume outside the cluster against restic and another commit: `./run bench outside_copy`.

Three machines with the fake k3s, and SeaweedFS as the S3 service, share this host. No rate limit applies. A worker has
a volume with random files of 1 MB, and another worker holds its backups. The master writes the copy. It holds nothing,
so it must fetch each file.

Plain `restic backup` runs on the volume's machine, into a new repository in the same bucket. Then `kairos volume
backup` stores a backup on the holder, and the master copies it. The copy is timed from the start of its S3 process to
the end of that process, which follows the index. Then 1 % of the files, chosen at random, get new content, and all
three steps are repeated.

The working tree and the commit of `--against` each get their own machines, and take each step at the same time. So
other load affects both alike. For times without a competitor, give `--against ""`.

UPLOADED is what the S3 server's network interface has received, as a share of the volume. CPU is that of restic, or of
all three agents with their child processes. MEMORY is the peak of the resident set: of restic, or of the master's agent
and its S3 process together. For the copy, it is given for each quarter of the time.
"""

from __future__ import annotations

import asyncio
import os
import random
import sys
import tempfile
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import click
from backup import resident
from idling.commits import install_commit
from volumes import HOME, start, write_files

from kairos_app.cli.output import format_columns
from kairos_testing.agents import CONFIG
from kairos_testing.fleets import LabFleet
from kairos_testing.lab import Lab, Machine
from kairos_testing.seaweedfs import BUCKET, SeaweedFS, credentials
from kairos_testing.volumes import add_fake_volume, fetch_restic

FILE_SIZE = 1_000_000
SAMPLE_TIME = 0.05
TIMEOUT = 1800
VOLUME = f"{HOME}/data"
SPOOL = "/var/lib/kairos/volumes/offsite-spool"
HEADINGS = ("STEP", "TIME", "CPU", "UPLOADED", "MEMORY")

MEASURED = """
import resource, subprocess, sys, time
began = time.monotonic()
subprocess.run(sys.argv[1:], check=True)
used = resource.getrusage(resource.RUSAGE_CHILDREN)
print(time.monotonic() - began, used.ru_utime + used.ru_stime, used.ru_maxrss * 1024)
"""


@dataclass(frozen=True, kw_only=True)
class Step:
    """Times are in seconds, and sizes in bytes."""

    name: str
    time: float
    cpu: float
    uploaded: int = 0
    memory: tuple[int, ...] = ()

    def row(self, size: int) -> tuple[str, ...]:
        uploaded = f"{100 * self.uploaded / size:.2f} %" if self.uploaded else ""
        memory = ", ".join(f"{each / 1e6:.0f} MB" for each in self.memory)
        return self.name, f"{self.time:.1f} s", f"{self.cpu:.1f} s", uploaded, memory


def cpu_time(pid: int) -> float:
    """Return the CPU seconds of a process, and of its children that have ended."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def store_processes(pid: int) -> list[int]:
    """Return the children of an agent that access the bucket."""
    found = []
    for file in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):
            children = map(int, file.read_text().split())
            found += [each for each in children if b"offsite.worker" in Path(f"/proc/{each}/cmdline").read_bytes()]
    return found


class Bench:
    """`agents` are the process IDs of the master's agent and of the workers'."""

    def __init__(self, fleet: LabFleet, provider: Machine, agents: list[int], restic: tuple[str, ...]) -> None:
        self._fleet = fleet
        self._provider = provider
        self._agents = agents
        self._restic = restic

    async def plain(self, name: str, *arguments: str) -> Step:
        received = self._received()
        environment = {**self._fleet.environment, "RESTIC_PASSWORD": "plain"}
        command = (sys.executable, "-c", MEASURED, *self._restic, *arguments)
        done = await self._fleet.nodes[1].machine.run(*command, env=environment, timeout=TIMEOUT)
        seconds, cpu, memory = map(float, done.stdout.split()[-3:])
        return Step(name=name, time=seconds, cpu=cpu, uploaded=self._received() - received, memory=(int(memory),))

    async def back_up(self, name: str, claim: str) -> Step:
        began = time.monotonic()
        cpu = self._cpu()
        await self._fleet.kairos("volume", "backup", claim)
        return Step(name=name, time=time.monotonic() - began, cpu=self._cpu() - cpu)

    async def copy(self, name: str) -> Step:
        """Wait for the next run of the copy that fetches a file, and measure it."""
        master = self._agents[0]
        spool = self._fleet.nodes[0].machine.path(SPOOL)
        has_fetched = False
        async with asyncio.timeout(TIMEOUT):
            while not has_fetched:
                cpu = self._cpu()
                received = self._received()
                began = time.monotonic()
                await asyncio.sleep(SAMPLE_TIME)
                samples = []
                while children := store_processes(master):
                    samples.append(sum(map(resident, (master, *children))))
                    has_fetched |= spool.exists()
                    await asyncio.sleep(SAMPLE_TIME)
        seconds = time.monotonic() - began
        await asyncio.sleep(1)  # a child's CPU time counts only when the agent has noticed its end
        quarters = (samples[len(samples) * each // 4 : len(samples) * (each + 1) // 4] for each in range(4))
        memory = tuple(max(each, default=0) for each in quarters)
        step = Step(name=name, time=seconds, cpu=self._cpu() - cpu, uploaded=self._received() - received, memory=memory)
        if "outside copy updated" not in (status := await self._fleet.kairos("status", "--verbose")):
            raise click.ClickException(f"the copy is not complete:\n{status}")
        return step

    def _cpu(self) -> float:
        return sum(map(cpu_time, self._agents))

    def _received(self) -> int:
        return int(Path(f"/proc/{self._provider.pid}/net/dev").read_text().partition("eth0:")[2].split()[0])


async def delay_replies(machine: Machine, seconds: float) -> None:
    """Add to the round-trip time of a server. Only its own packets are delayed, since those of an upload are many."""
    await machine.start(sys.executable, "-m", "kairos_testing.lab.delay", "slow", str(seconds), log="delay")
    script = f"""
        until ip link set slow up; do sleep 0.1; done
        sysctl -w net.ipv4.ip_forward=1 net.ipv4.conf.slow.accept_local=1
        sysctl -w net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.slow.rp_filter=0
        ip route add default dev slow table 100
        ip rule add from {machine.ipv4} iif lo lookup 100
    """
    await machine.run("sh", "-ec", script)


async def prepare(lab: Lab, restic: Path, delay: float, program: str) -> tuple[LabFleet, Bench]:
    fleet = await start(lab, restic, program, master=False, node=False, holder=True)
    provider = await lab.add("provider")
    server = await SeaweedFS.start(provider)
    if delay:
        await delay_replies(provider, delay)
    fleet.environment |= dict(zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), credentials(), strict=True))
    place = (f"s3://{BUCKET}/home", "--endpoint", server.endpoint)
    await fleet.kairos("backup", "mirror", *place, "--config", CONFIG, "--yes")
    agents = [await each.process.pid() for each in fleet.nodes if each.process]
    plain = (str(restic), "--quiet", "--repo", f"s3:{server.endpoint}/{BUCKET}/plain", "--cache-dir", f"{HOME}/cache")
    return fleet, Bench(fleet, provider, agents, plain)


async def add_volume(fleet: LabFleet, name: str) -> None:
    master, node, _ = fleet.nodes
    node.machine.path(f"{HOME}/{name}").mkdir(parents=True, exist_ok=True)
    await add_fake_volume(master.machine, name, node.name, f"{HOME}/{name}")


async def measure(program: str, count: int, delay: float, together: asyncio.Barrier) -> list[Step]:
    async with Lab(0, containers=True) as lab:
        fleet, bench = await prepare(lab, fetch_restic(), delay, program)
        directory = fleet.nodes[1].machine.path(VOLUME)
        await asyncio.to_thread(write_files, directory, list(range(count)), FILE_SIZE)
        await bench.plain("", "init")
        await together.wait()
        steps = [await bench.plain("restic: first backup", "backup", VOLUME)]
        await asyncio.to_thread(os.sync)
        await add_volume(fleet, "data")
        await together.wait()
        steps.append(await bench.back_up("Kairos: first backup to the holder", "data"))
        steps.append(await bench.copy("Kairos: first copy"))

        await together.wait()
        changed = random.Random(1).sample(range(count), count // 100)
        await asyncio.to_thread(write_files, directory, changed, FILE_SIZE)
        steps.append(await bench.plain("restic: after the change", "backup", VOLUME))
        await together.wait()
        steps.append(await bench.back_up("Kairos: backup after the change", "data"))
        copy = await bench.copy("Kairos: copy after the change")
        await together.wait()
        return [*steps, copy]


async def run(programs: dict[str, str], count: int, delay: float) -> None:
    together = asyncio.Barrier(len(programs))
    async with asyncio.TaskGroup() as group:
        tasks = {name: group.create_task(measure(each, count, delay, together)) for name, each in programs.items()}
    for name, task in tasks.items():
        print(f"{name}:\n{format_columns(HEADINGS, [each.row(count * FILE_SIZE) for each in task.result()])}")
        plain, backup, copy = task.result()[:3]
        print(f"\nThe first copy takes {copy.time / plain.time:.2f} times as long as restic.")
        print(f"With the backup before it, that is {(backup.time + copy.time) / plain.time:.2f} times.\n")
    if len(tasks) > 1:
        pairs = zip(*(task.result() for task in tasks.values()), strict=True)
        rows = [(ours.name, f"{ours.time / other.time:.2f}", f"{ours.cpu / other.cpu:.2f}") for ours, other in pairs]
        print(f"{' / '.join(tasks)}:\n{format_columns(HEADINGS[:3], rows)}")


@click.command(help=__doc__)
@click.option("--size", type=click.IntRange(100), default=2000, metavar="MB", help="The size of the volume.")
@click.option("--delay", type=click.IntRange(0), default=0, metavar="MS", help="The round-trip time to the S3 server.")
@click.option("--against", default="0fc96afe", show_default=True, metavar="COMMIT", help="The commit to compare with.")
def main(size: int, delay: int, against: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        programs = {"working tree": "kairos"}
        if against:
            programs[against] = install_commit(against, Path(directory))
        asyncio.run(run(programs, size, delay / 1000))


if __name__ == "__main__":
    main()
