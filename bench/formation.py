"""Measures how long a cluster takes to form: `./run bench formation [--nodes N] [--ha M] [--rounds R] [--json FILE]`.

Each round forms a new cluster of real agents in a lab, as `./run demo` does. Results are medians over the rounds, in
seconds from when all agents run. The engine is the fake k3s, so its time does not predict a real one's.
"""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from statistics import median

import click

from kairos_testing.agents import Network
from kairos_testing.demo import DemoOptions, DemoResult, FakeK3s, run_demo
from kairos_testing.lab import Lab

STAGES = ("discovered", "roles", "vpn", "engine")


async def one_round(nodes: int, ha_masters: int) -> DemoResult:
    async def present(lab: Lab, result: DemoResult) -> None:
        """Do nothing, since the benchmark does not display the finished cluster."""

    wish = DemoOptions(Network.new(nodes, ha_masters), nodes, engine=FakeK3s())
    return await run_demo(wish, lambda progress: None, present)


async def measure(nodes: int, ha_masters: int, rounds: int) -> dict[str, object]:
    results = []
    for number in range(rounds):
        results.append(await one_round(nodes, ha_masters))
        click.echo(f"round {number + 1}: " + "  ".join(f"{s} {results[-1].seconds[s]:.2f} s" for s in STAGES), err=True)
    split = {stage: sorted(result.seconds[stage] for result in results) for stage in STAGES}
    return {
        "nodes": nodes,
        "ha_masters": ha_masters,
        "rounds": rounds,
        "engine": results[0].engine,
        "median": {stage: median(values) for stage, values in split.items()},
        "max": {stage: values[-1] for stage, values in split.items()},
        "ping_median_ms": median(result.median_ms or 0.0 for result in results),
    }


@click.command()
@click.option("--nodes", default=5, show_default=True, help="Machines in the cluster.")
@click.option("--ha", "ha_masters", default=0, show_default=True, help="Masters in addition to the first.")
@click.option("--rounds", default=5, show_default=True, help="Clusters to take the median of.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(nodes: int, ha_masters: int, rounds: int, file: Path | None) -> None:
    """Measure how long a cluster takes to form."""
    figures = asyncio.run(measure(nodes, ha_masters, rounds))
    click.echo(json.dumps(figures, indent=2))
    if file is not None:
        file.write_text(json.dumps(figures))


if __name__ == "__main__":
    main()
