"""Compares `kairos each` with a shell loop: `./run bench clusters [--sizes 5,8,50] [--rounds N]`.

A lab has a laptop, and clusters of one machine with the fake k3s in the same LAN. Every tenth is off: the laptop has
its file, but no machine runs. The loop runs `kairos status` for each cluster, and its bridges stay, as they do for a
user. Every measurement begins without a bridge, and with the laptop's cache filled.

    seconds     from the start of the command to its end
    busy CPUs   the average for the whole host, including the clusters. Near the number of CPUs, they are the limit
    bridges     the most that ran at a time
    memory      the peak of the laptop's anonymous memory (Pss_Anon). Libraries are shared, and do not add to it

The aim for memory is that of eight clusters: the command and eight bridges, each at the peak that it reaches in the
overview of the smallest size. The benchmark fails if an answer is wrong, or if the largest size misses an aim.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import click
from arena.usage import rollup_bytes

from kairos_testing.agents import fork_server, install_engine
from kairos_testing.lab import Lab
from kairos_testing.lifecycle.adapter import processes
from kairos_testing.shops import Shops

TIME_AIM = 1 / 3
AIM_FROM = 50
"""The number of clusters from which the aim for the time applies."""

SAMPLE = 0.5
STARTS = 5
"""Clusters that the lab starts at a time."""


@dataclass
class Result:
    """One measurement. Memory is in MB."""

    seconds: float = 0.0
    busy_cpus: float = 0.0
    bridges: int = 0
    memory: float = 0.0
    largest_bridge: float = 0.0
    command_memory: float = 0.0


def idle_seconds() -> float:
    """Return the idle and iowait time of all CPUs; see proc(5)."""
    return sum(map(int, Path("/proc/stat").read_text().split()[4:6])) / os.sysconf("SC_CLK_TCK")


async def sample(shops: Shops, result: Result) -> None:
    while True:
        bridges = []
        others = []
        for process, line in processes(shops.laptop):
            group = bridges if "--on-demand" in line else others
            with suppress(OSError):  # it has just ended
                group.append(rollup_bytes([process], "Pss_Anon") / 1e6)
        result.bridges = max(result.bridges, len(shops.bridges()))
        result.memory = max(result.memory, sum(bridges) + sum(others))
        result.largest_bridge = max([result.largest_bridge, *bridges])
        result.command_memory = max(result.command_memory, sum(others))
        await asyncio.sleep(SAMPLE)


async def timed(shops: Shops, line: str) -> tuple[Result, str]:
    """Return the measurement of a shell command, and its output."""
    result = Result()
    sampling = asyncio.create_task(sample(shops, result))
    began = time.monotonic()
    idle = idle_seconds()
    try:
        output = await shops.sh(line)
    finally:
        sampling.cancel()
    result.seconds = time.monotonic() - began
    result.busy_cpus = os.cpu_count() - (idle_seconds() - idle) / result.seconds
    return result, output.stdout


async def overview(shops: Shops, names: list[str]) -> Result:
    result, text = await timed(shops, "kairos each --json")
    states = {row["name"]: row["state"] for row in json.loads(text)}
    if states != {name: "healthy" if name in shops.agents else "silent" for name in names}:
        raise click.ClickException(f"the overview is wrong: {text}")
    if shops.bridges():
        raise click.ClickException(f"the overview has left bridges: {shops.bridges()}")
    return result


async def loop(shops: Shops, names: list[str]) -> Result:
    result, text = await timed(shops, f"for name in {' '.join(names)}; do kairos status --cluster $name; done")
    if text.count("the only machine is ready") != len(shops.agents):
        raise click.ClickException(f"the loop has not reached every running cluster: {text}")
    for directory in shops.laptop.path("/run/kairos-on-demand").iterdir():
        (directory / "stop").write_text("now")
    while shops.bridges():  # noqa: ASYNC110 - polls other processes
        await asyncio.sleep(SAMPLE)
    return result


async def add_clusters(lab: Lab, shops: Shops, numbers: range) -> None:
    starts = asyncio.Semaphore(STARTS)

    async def add(name: str) -> None:
        async with starts:
            await shops.add(await lab.add(name))

    async with asyncio.TaskGroup() as tasks:
        for number in numbers:
            if number % 10 == 6:  # neither among the first five, nor the last of a size
                shops.describe(f"shop-{number}")
            else:
                tasks.create_task(add(f"shop-{number}"))
    await shops.sh("kairos cluster list")  # fills the cache


async def measure(lab: Lab, sizes: list[int], rounds: int) -> dict[int, list[dict[str, Result]]]:
    """Return the rounds of each size."""
    install_engine(lab)
    shops = Shops(await lab.add("laptop"))
    results = {size: [{} for _ in range(rounds)] for size in sizes}
    names = []
    print("| clusters | command | seconds | busy CPUs | bridges | memory, MB |\n|---|---|---|---|---|---|")
    for size in sizes:
        await add_clusters(lab, shops, range(len(names) + 1, size + 1))
        names = [f"shop-{number}" for number in range(1, size + 1)]
        for number, measured in enumerate(results[size]):
            for way in (loop, overview) if number % 2 else (overview, loop):
                it = measured[way.__name__] = await way(shops, names)
                figures = f"{it.seconds:.1f} | {it.busy_cpus:.2f} | {it.bridges} | {it.memory:.0f}"
                print(f"| {size} | {way.__name__} | {figures} |", flush=True)
    return results


async def in_lab(sizes: list[int], rounds: int) -> dict[int, list[dict[str, Result]]]:
    with fork_server() as forks:  # only for the agents: the laptop's shell starts real processes
        async with Lab(forks=forks) as lab:
            return await measure(lab, sizes, rounds)


def parse_sizes(text: str) -> list[int]:
    return sorted({int(each) for each in text.split(",")})


@click.command()
@click.option("--sizes", default="5,8,50", show_default=True, type=parse_sizes, metavar="N,N,...")
@click.option("--rounds", type=click.IntRange(1), default=1, show_default=True)
def main(sizes: list[int], rounds: int) -> None:
    """Time the overview of many clusters, and a shell loop over them."""
    results = asyncio.run(in_lab(sizes, rounds))
    smallest = results[sizes[0]][0]["overview"]
    largest = results[sizes[-1]]
    ratio = median(each["overview"].seconds / each["loop"].seconds for each in largest)
    memory = max(each["overview"].memory for each in largest)
    limit = smallest.command_memory + 8 * smallest.largest_bridge
    print(f"The overview of {sizes[-1]} takes {ratio:.2f} of the loop's time, on {os.cpu_count()} CPUs.")
    print(f"Its peak memory is {memory:.0f} MB. The command and eight bridges take {limit:.0f} MB.")
    if memory > limit:
        raise click.ClickException("the overview takes more memory than eight clusters")
    if sizes[-1] >= AIM_FROM and ratio > TIME_AIM:
        raise click.ClickException("the overview takes more than a third of the loop's time; see the busy CPUs")


if __name__ == "__main__":
    main()
