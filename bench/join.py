"""The cost of starting many machines together: `./run bench join [--nodes 5,50,100] [--json FILE]`. Needs root.

Real agents with their VPN and the fake k3s start at the same moment, each in its own namespaces, and share this
machine's cores. The run ends when one agent, which is asked once a second, reports all of them alive and ready. CPU is
the time that a node's agent and data plane have used until then, including their imports; the fake k3s is not counted.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from contextlib import suppress
from pathlib import Path

import click
from arena.meters import cpu_seconds

from kairos_testing.agents import Network, install_engine, launch
from kairos_testing.lab import Lab

TIMEOUT = 600.0


def cpu_of(pids: set[int]) -> float:
    """Return the CPU seconds of agents and of their data planes."""
    seconds = sum(map(cpu_seconds, pids))
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has exited
            parent = int((process / "stat").read_text().rpartition(")")[2].split()[1])
            if parent in pids and b"kairos_net_vpn.dataplane" in (process / "cmdline").read_bytes():
                seconds += cpu_seconds(int(process.name))
    return seconds


async def form(nodes: int) -> dict[str, float]:
    """Start the nodes and wait for the cluster. Raises TimeoutError."""
    async with Lab(nodes) as lab, asyncio.timeout(TIMEOUT):
        install_engine(lab)
        began = time.monotonic()
        ready = 0
        agents = await launch(lab.machines, Network.new(nodes))
        while ready < nodes:
            await asyncio.sleep(1.0)
            status = await agents[0].status() or {"machines": []}
            ready = sum(machine["alive"] and machine["engine"] == "ready" for machine in status["machines"])
        seconds = time.monotonic() - began
        pids = {await agent.process.pid() for agent in agents if agent.process is not None}
        return {"nodes": nodes, "seconds": seconds, "cpu": cpu_of(pids) / nodes}


@click.command(help=__doc__)
@click.option("--nodes", default="5,50,100", show_default=True, help="Network sizes, separated by commas.")
@click.option("--json", "json_file", type=click.Path(path_type=Path), help="Also write the results to this file.")
def main(nodes: str, json_file: Path | None) -> None:
    os.environ.update(KAIROS_PUBLIC_DHT="off", KAIROS_PORTMAP="off")
    rows: list[dict[str, float]] = []
    click.echo("nodes  ready after  CPU per node  ratio")
    for count in map(int, nodes.split(",")):
        rows.append(row := asyncio.run(form(count)))
        click.echo(f"{count:5}  {row['seconds']:9.0f} s  {row['cpu']:10.2f} s  {row['cpu'] / rows[0]['cpu']:5.2f}")
    if json_file is not None:
        json_file.write_text(json.dumps(rows, indent=1) + "\n")


if __name__ == "__main__":
    main()
