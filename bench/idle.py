"""Measures the cost of an idle agent: `./run bench idle [--nodes N] [--seconds S] [--engine] [--against COMMIT]`.

After a lab network has settled, it measures for S seconds: the CPU time and memory of each agent and its data plane,
and the bytes sent on each LAN interface, including headers. By default no Kubernetes runs. With --engine a cluster is
formed first, and the bytes include the engine's traffic; its CPU time and memory are never included.

Peers use IPv4 or IPv6, whichever answers first, so the bytes differ between runs. `bytes_as_ipv4` removes that
difference: it counts 20 bytes less for each IPv6 packet.

With --against, a second network runs that commit of this repository at the same time, so both see the same load.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import sysconfig
import tempfile
import venv
import zipfile
from pathlib import Path
from statistics import median

import click

from kairos_testing.agents import Agent, Network, Status, install_engine, until
from kairos_testing.lab import Lab, Machine

SETTLE = 20.0
"""Seconds after the cluster is ready until the measurement begins: announcements and handshakes are over by then."""

ROOT = Path(__file__).parent.parent
BUILD = "import sys; from hatchling.build import build_wheel; build_wheel(sys.argv[1])"
PROGRAMS = {"agent": "kairos\0start", "vpn": "kairos_net_vpn"}


def processes(machine: Machine, marker: str) -> list[Path]:
    """Return the /proc directories of a machine's processes whose command line contains a marker."""
    found = []
    for directory in machine.path("/proc").glob("[0-9]*"):
        try:
            command = (directory / "cmdline").read_text()
        except OSError:
            continue
        if marker in command.replace("/kairos\0", "kairos\0"):
            found.append(directory)
    return found


def cpu_seconds(process: Path) -> float:
    """Return the CPU time of a process's threads (schedstat), and of the children that it has waited for (stat)."""
    own = sum(int(each.read_text().split()[0]) for each in process.glob("task/*/schedstat")) / 1e9
    ticks = [
        int(each) / os.sysconf("SC_CLK_TCK")
        for each in (process / "stat").read_text().rpartition(")")[2].split()[11:15]
    ]
    return (own or sum(ticks[:2])) + sum(ticks[2:])  # a kernel may lack schedstat


def install_commit(commit: str, directory: Path) -> str:
    """Install a commit of this repository with this environment's libraries, and return its `kairos` executable."""
    source = directory / "source"
    wheels = directory / "wheels"
    home = directory / "venv"
    source.mkdir()
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "-x", "-C", source], input=archive, check=True)
    for project in (source, *source.glob("plugins/*/")):
        subprocess.run([sys.executable, "-c", BUILD, wheels], cwd=project, check=True)
    venv.create(home, symlinks=True)
    (site,) = home.glob("lib/python*/site-packages")
    for wheel in wheels.iterdir():
        with zipfile.ZipFile(wheel) as files:
            files.extractall(site)
    for library in Path(sysconfig.get_path("purelib")).iterdir():
        if "kairos" not in library.name.lower() and library.suffix != ".pth":
            (site / library.name).symlink_to(library)
    program = home / "bin/kairos"
    program.write_text(f"#!{home}/bin/python\nfrom kairos_core.cli import main\nmain()\n")
    program.chmod(0o755)
    return str(program)


def resident_mb(process: Path) -> float:
    return int((process / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


async def sent(machine: Machine) -> dict[str, int]:
    """Return the packets and bytes that a machine has sent on its LAN interface."""
    files = [f"/sys/class/net/eth0/statistics/tx_{name}" for name in ("packets", "bytes")]
    packets, size, *words = (await machine.run("cat", *files, "/proc/net/dev_snmp6/eth0")).stdout.split()
    over_ipv6 = int(words[words.index("Ip6OutRequests") + 1])
    return {"packets": int(packets), "bytes": int(size), "bytes_as_ipv4": int(size) - 20 * over_ipv6}


def is_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


def is_connected(seen: list[Status]) -> bool:
    return all(sum(machine["alive"] for machine in status["machines"]) == len(seen) for status in seen)


async def watch(agent: Agent, seconds: float) -> dict[str, float]:
    machine = agent.machine
    found = {name: processes(machine, marker) for name, marker in PROGRAMS.items()}
    before = {name: sum(map(cpu_seconds, those)) for name, those in found.items()}
    sent_before = await sent(machine)
    await asyncio.sleep(seconds)
    figures = {
        f"{key}_per_second": (count - sent_before[key]) / seconds for key, count in (await sent(machine)).items()
    }
    for name, those in found.items():
        figures[f"{name}_cpu_percent"] = 100 * (sum(map(cpu_seconds, those)) - before[name]) / seconds
        figures[f"{name}_rss_mb"] = sum(map(resident_mb, those))
    return figures


async def measure(nodes: int, seconds: float, with_engine: bool, program: str = "kairos") -> dict[str, object]:
    async with Lab(nodes) as lab:
        engine = install_engine(lab) if with_engine else "none"
        network = Network.new(nodes)
        agents = [Agent(machine, program) for machine in lab.machines]
        for agent in agents:
            agent.configure(network.cloud_config(auto={"enable": with_engine}))
            await agent.start()
        await until(agents, is_ready if with_engine else is_connected, 60.0, "a network")
        await asyncio.sleep(SETTLE)
        rows = await asyncio.gather(*[watch(agent, seconds) for agent in agents])
    medians = {key: round(median(row[key] for row in rows), 3) for key in rows[0]}
    return {"nodes": nodes, "seconds": seconds, "engine": engine, "median": medians}


async def compare(nodes: int, seconds: float, with_engine: bool, commit: str) -> dict[str, object]:
    with tempfile.TemporaryDirectory() as directory:
        programs = ("kairos", install_commit(commit, Path(directory)))
        ours, theirs = await asyncio.gather(*(measure(nodes, seconds, with_engine, each) for each in programs))
    return ours | {"against": {"commit": commit, "median": theirs["median"]}}


@click.command()
@click.option("--nodes", default=5, show_default=True, help="Machines in the cluster.")
@click.option("--seconds", default=60.0, show_default=True, help="How long to measure.")
@click.option("--engine", "with_engine", is_flag=True, help="Form a cluster first, and include its traffic.")
@click.option("--against", metavar="COMMIT", help="Also measure this commit, at the same time.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(nodes: int, seconds: float, with_engine: bool, against: str | None, file: Path | None) -> None:
    """Measure the CPU time, memory and traffic of idle agents."""
    figures = asyncio.run(
        compare(nodes, seconds, with_engine, against) if against else measure(nodes, seconds, with_engine)
    )
    click.echo(json.dumps(figures, indent=2))
    if file is not None:
        file.write_text(json.dumps(figures))


if __name__ == "__main__":
    main()
