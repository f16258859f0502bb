"""Measures memory, startup CPU time and time to a full mesh: `./run bench footprint [--other KAIROS] [--nodes N]`.

It alternates between this installation, the `kairos` of another one, and an `edgevpn` on the PATH, each in a new lab.
All nodes start concurrently with fixed VPN addresses and find each other by mDNS, without a DHT or Kubernetes.

    mesh_s       seconds from the start until every machine has pinged every other through the VPN
    start_cpu_s  one node's CPU time until then, including its exited children
    alone_mb     one idle node's resident memory, counting each page once: its PSS on a machine of its own
    pss_mb       its PSS here, where the machines share the pages of binaries and libraries
    rss_mb       the sum of its processes' RSS, which counts their shared pages twice

Results are medians over machines, then over rounds. Memory is read in the first round only.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import median

import click
from arena.usage import cpu_seconds, distinct_bytes, rollup_bytes
from tunnels.program import run_to_the_end, tell

from kairos_testing.agents import CONFIG, Agent, Network
from kairos_testing.lab import Lab, LabError, Machine, Process

SETTLE = 16.0
"""Seconds from the mesh until memory is read. An agent releases its startup memory after 15 s."""

MESH_TIMEOUT = 120
"""Timeout in seconds for the mesh to form."""

POLL = 0.1
"""Seconds between unanswered pings. A lower value is more precise, but takes CPU time from the nodes."""

Command = tuple[str, ...]
Setup = Callable[[Sequence[Machine]], Awaitable[list[Command]]]
"""Configures the machines as one network, and returns the command that starts the node of each."""


def vpn_address(machine: Machine) -> str:
    return f"10.1.0.{machine.link.host}"


async def set_up_kairos(program: str, machines: Sequence[Machine]) -> list[Command]:
    network = Network.new(len(machines))
    for machine in machines:
        vpn = {"env": {"ADDRESS": f"{vpn_address(machine)}/24"}}
        Agent(machine).configure(network.cloud_config(auto={"enable": False}, vpn=vpn))
    return [(program, "start", "--config", CONFIG)] * len(machines)


async def set_up_edgevpn(program: str, machines: Sequence[Machine]) -> list[Command]:
    config = "/run/edgevpn.yaml"
    text = (await machines[0].run(program, "-g")).stdout
    for machine in machines:
        machine.path(config).write_text(text)
    command = (program, "--config", config, "--api", "--dht=false", "--natmap=false", "--autorelay=false")
    return [(*command, "--address", f"{vpn_address(machine)}/24") for machine in machines]


async def ping_all(machine: Machine, node: Process, machines: Sequence[Machine]) -> None:
    """Wait until the machine has a VPN address and all other machines have answered its pings. Raises LabError."""
    own = vpn_address(machine)
    deadline = time.monotonic() + MESH_TIMEOUT
    while own not in machine.path("/proc/1/net/fib_trie").read_text().split():
        if not node.is_running or time.monotonic() > deadline:
            raise LabError(f"{machine.name} did not get the address {own}:\n{node.last_lines()}")
        await asyncio.sleep(POLL)
    ping = f'ping -nq -c 1 -i {POLL} -w {MESH_TIMEOUT} "$peer"'
    others = [vpn_address(other) for other in machines if other is not machine]
    script = f"for peer; do until {ping}; do sleep {POLL}; done; done"
    await machine.run("sh", "-c", script, "sh", *others, timeout=MESH_TIMEOUT)


def node_processes(machine: Machine) -> list[Path]:
    """Return the /proc directories of a machine's processes, except the lab's init process."""
    return [process for process in machine.path("/proc").glob("[0-9]*") if process.name != "1"]


def memory_figures(machines: Sequence[Machine]) -> dict[str, float]:
    nodes = [node_processes(machine) for machine in machines]
    return {
        "alone_mb": median(map(distinct_bytes, nodes)) / 1e6,
        "pss_mb": median(rollup_bytes(node, "Pss") for node in nodes) / 1e6,
        "rss_mb": median(rollup_bytes(node, "Rss") for node in nodes) / 1e6,
    }


async def one_turn(set_up: Setup, count: int, *, with_memory: bool) -> dict[str, float]:
    async with Lab(count) as lab:
        machines = lab.machines
        commands = await set_up(machines)
        began = time.monotonic()
        nodes = await asyncio.gather(*[each.start(*command) for each, command in zip(machines, commands, strict=True)])
        await asyncio.gather(*[ping_all(each, node, machines) for each, node in zip(machines, nodes, strict=True)])
        figures = {"mesh_s": time.monotonic() - began}
        figures["start_cpu_s"] = median(cpu_seconds(node_processes(machine)) for machine in machines)
        if with_memory:
            await asyncio.sleep(SETTLE)
            figures |= memory_figures(machines)
        return figures


async def measure(setups: Mapping[str, Setup], count: int, rounds: int) -> dict[str, dict[str, float]]:
    names = list(setups)
    for name in names:
        if name != "edgevpn":
            await one_turn(setups[name], 2, with_memory=False)  # Python compiles its modules at their first import
    found: dict[str, dict[str, list[float]]] = {name: {} for name in names}
    for number in range(rounds):
        first = number % len(names)
        for name in names[first:] + names[:first]:
            figures = await one_turn(setups[name], count, with_memory=number == 0)
            tell(f"round {number + 1}, {name}: " + "  ".join(f"{key} {value:.2f}" for key, value in figures.items()))
            for key, value in figures.items():
                found[name].setdefault(key, []).append(value)
    return {name: {key: round(median(values), 2) for key, values in found[name].items()} for name in names}


@click.command()
@click.option("--other", type=click.Path(exists=True, dir_okay=False, resolve_path=True), help="Another `kairos`.")
@click.option("--nodes", type=click.IntRange(2), default=10, show_default=True, help="Machines in the mesh.")
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True, help="Rounds to take the median of.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(other: str | None, nodes: int, rounds: int, file: Path | None) -> None:
    """Measure a node's memory, its startup CPU time, and the time to a full mesh."""
    setups: dict[str, Setup] = {"this": partial(set_up_kairos, str(Path(sys.executable).with_name("kairos")))}
    if other:
        setups["other"] = partial(set_up_kairos, other)
    if edgevpn := shutil.which("edgevpn"):
        setups["edgevpn"] = partial(set_up_edgevpn, edgevpn)
    else:
        tell("skipping edgevpn: it is not on the PATH")
    figures = {"nodes": nodes, "rounds": rounds, "median": run_to_the_end(measure(setups, nodes, rounds))}
    click.echo(json.dumps(figures, indent=2))
    if file is not None:
        file.write_text(json.dumps(figures))


if __name__ == "__main__":
    main()
