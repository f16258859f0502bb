"""Measures a full VPN mesh: `./run bench mesh [--nodes N] [--seconds S] [--json FILE]`.

Two agents connect, and their memory is read after SETTLE seconds. It is read again after the others join, so the
difference is the cost of N-2 peers. `per_peer` counts private memory, which excludes shared libraries. Then every node
pings every other, and each pair in turn runs one iperf3 TCP stream for S seconds. Memory is read again at the end.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path
from statistics import median
from typing import Any

import click
from arena.meters import private_bytes, resident_bytes
from tunnels import iperf, trials
from tunnels.program import run_to_the_end, tell
from tunnels.tunnel import data_plane

from kairos_testing.agents import Agent, Network, Status, launch, until
from kairos_testing.lab import Lab, Machine
from kairos_testing.mesh import matrix, median_ms, reach

FEW = 2
SETTLE = 25.0
"""Seconds until memory is read. An agent releases its startup memory after 15 s."""
MESH_TIMEOUT = 60.0


@dataclass(frozen=True, slots=True)
class Memory:
    """The resident and private bytes of one agent and its data plane."""

    agent: int
    data_plane: int
    agent_private: int
    data_plane_private: int


async def memory_of(agent: Agent) -> Memory:
    """Read the memory of an agent and of its data plane. Raises LabError."""
    assert agent.process is not None
    pid = await agent.process.pid()
    plane = await data_plane(agent.process)
    return Memory(resident_bytes(pid), resident_bytes(plane), private_bytes(pid), private_bytes(plane))


async def grow(agents: list[Agent], machines: Sequence[Machine], network: Network) -> dict[Machine, str]:
    """Start agents on further machines; return all addresses once every pair has pinged. Raises LabError."""
    agents += await launch(machines, network, auto={"enable": False})

    def attached(seen: list[Status]) -> bool:
        return all(status["me"]["address"] for status in seen)

    seen = await until(agents, attached, MESH_TIMEOUT, f"a VPN of {len(agents)} agents")
    addresses = {agent.machine: str(status["me"]["address"]) for agent, status in zip(agents, seen, strict=True)}
    await reach(addresses, MESH_TIMEOUT)
    return addresses


async def streams(addresses: Mapping[Machine, str], seconds: float) -> dict[str, float]:
    """Run one TCP stream between each pair, one after the other; return Gbit/s. Raises LabError, ValueError."""
    found = {}
    for one, other in combinations(addresses, 2):
        document = await trials.stream(one, other, addresses[other], seconds)
        found[f"{one.name} -> {other.name}"] = round(iperf.gbits(document), 3)
    return found


def memory_figures(few: Sequence[Memory], many: Sequence[Memory], end: Sequence[Memory], peers: int) -> dict[str, Any]:
    """Return the median memory use in MB, and its growth in kB per added peer.

    `few` was measured before the peers were added, and `many` afterwards.
    """
    told: dict[str, Any] = {}
    for part in ("agent", "data_plane"):
        told[f"{part}_mb"] = _mb(many, part)
        told[f"{part}_mb_at_the_end"] = _mb(end, part)
        grown = [getattr(b, f"{part}_private") - getattr(a, f"{part}_private") for a, b in zip(few, many, strict=False)]
        told[f"{part}_kb_per_peer"] = round(median(grown) / peers / 1e3, 1)
    return told


def _mb(read: Sequence[Memory], part: str) -> float:
    return float(round(median(getattr(memory, part) for memory in read) / 1e6, 1))


async def measure(nodes: int, seconds: float) -> dict[str, Any]:
    """Add machines to the VPN mesh, and measure its memory use and throughput. Raises LabError."""
    async with Lab(nodes) as lab:
        network = Network.new(nodes)
        agents = list[Agent]()
        await grow(agents, lab.machines[:FEW], network)
        await asyncio.sleep(SETTLE)
        few = [await memory_of(agent) for agent in agents]
        addresses = await grow(agents, lab.machines[FEW:], network)
        tell(f"{nodes} nodes ping each other")
        await asyncio.sleep(SETTLE)
        many = [await memory_of(agent) for agent in agents]
        pings = await matrix(addresses)
        rates = await streams(addresses, seconds)
        end = [await memory_of(agent) for agent in agents]
    return {
        "nodes": nodes,
        "ping": {"pairs": len(pings), "ok": sum(p is not None for p in pings.values()), "median_ms": median_ms(pings)},
        "gbits": {"pairs": len(rates), "min": min(rates.values()), "median": round(median(rates.values()), 3)},
        "memory": memory_figures(few, many, end, nodes - FEW),
        "each": rates,
    }


@click.command()
@click.option("--nodes", type=click.IntRange(3, 200), default=10, show_default=True, help="Machines in the mesh.")
@click.option("--seconds", default=2.0, show_default=True, help="How long each pair runs iperf3.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(nodes: int, seconds: float, file: Path | None) -> None:
    """Measure memory and throughput in a full VPN mesh."""
    figures = run_to_the_end(measure(nodes, seconds))
    if file is not None:
        file.write_text(json.dumps(figures, indent=2))
    click.echo(json.dumps({name: figures[name] for name in figures if name != "each"}, indent=2))
    if figures["ping"]["ok"] < figures["ping"]["pairs"]:
        raise click.ClickException("some nodes cannot ping each other")


if __name__ == "__main__":
    main()
