"""Compares two release archives: `./run bench archives OLD.tar.gz NEW.tar.gz [--rounds N] [--seconds S]`.

Each archive connects the same two lab machines with a VPN of its own. The memory is the resident size of an agent and
its data plane before any load. Each round sends one TCP stream through each VPN, in alternating order.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import tempfile
from pathlib import Path
from statistics import median

import click
from arena.usage import rollup_bytes
from tunnels.tunnel import descendants

from kairos_testing.agents import Agent, Network, until
from kairos_testing.lab import Lab

SETTLE = 20.0
"""Seconds until the memory is read. An agent releases its startup memory after 15 s."""


async def connect(lab: Lab, name: str, archive: str, directory: Path) -> tuple[list[Agent], str]:
    """Start two agents from an archive. Return them, and the VPN address of the second, which runs iperf3."""
    await asyncio.to_thread(subprocess.run, ["tar", "-xzf", archive, f"--one-top-level={directory}"], check=True)
    network = Network.new(2)
    agents = [Agent(await lab.add(f"{name}-{number}"), str(directory / "kairos/bin/kairos")) for number in (1, 2)]
    for agent in agents:
        agent.configure(network.cloud_config(auto={"enable": False}))
        await agent.start()
    seen = await until(agents, lambda seen: all(each["me"]["address"] for each in seen), 120, "a VPN")
    await agents[1].machine.start("iperf3", "--server")
    return agents, seen[1]["me"]["address"]


async def memory(agent: Agent) -> float:
    pid = await agent.process.pid()
    return rollup_bytes([Path(f"/proc/{each}") for each in (pid, *descendants(pid))], "Rss") / 1e6


async def compare(archives: dict[str, str], rounds: int, seconds: int, work: Path) -> dict[str, object]:
    async with Lab() as lab:
        pairs = {name: await connect(lab, name, archive, work / name) for name, archive in archives.items()}
        await asyncio.sleep(SETTLE)
        resident = {name: median([await memory(each) for each in agents]) for name, (agents, _) in pairs.items()}
        speeds: dict[str, list[float]] = {name: [] for name in pairs}
        for number in range(rounds):
            for name, (agents, address) in sorted(pairs.items(), reverse=number % 2 == 1):
                done = await agents[0].machine.run("iperf3", "--json", "--client", address, "--time", str(seconds))
                speeds[name].append(json.loads(done.stdout)["end"]["sum_received"]["bits_per_second"] / 1e6)
    ratios = [new / old for old, new in zip(speeds["old"], speeds["new"], strict=True)]
    return {
        "resident_mb": resident,
        "mbit_per_second": {name: median(each) for name, each in speeds.items()},
        "ratio": {"memory": resident["new"] / resident["old"], "speed": median(ratios)},
        "speed_ratios": [round(each, 3) for each in ratios],
    }


@click.command()
@click.argument("old", type=click.Path(exists=True))
@click.argument("new", type=click.Path(exists=True))
@click.option("--rounds", default=20)
@click.option("--seconds", default=1)
def main(old: str, new: str, rounds: int, seconds: int) -> None:
    with tempfile.TemporaryDirectory() as work:
        print(json.dumps(asyncio.run(compare({"old": old, "new": new}, rounds, seconds, Path(work))), indent=2))


if __name__ == "__main__":
    main()
