"""Compares Kairos's gossip with serf: `./run bench gossip --nodes 20,50 --loss 0,1 [--rounds R] [--json FILE]`.

Both run concurrently as real processes with encryption, on the loopback of one network namespace, and neither writes to
disk. Kairos runs as `kairos_testing.gossiper`, which omits what serf lacks (Kubernetes, VPN, HTTP). serf uses its LAN
profile; its Debian package is installed if missing. The same code measures both, in alternating order
(`arena/trials.py`). nftables drops TCP and UDP packets at random. Bytes are IP packets as sent. Joining starts when all
processes are up, which excludes the cost of loading Python fifty times on one machine.

Results are medians over the rounds, in seconds, bytes and bytes per second. `ratio` is Kairos divided by serf.
"""

from __future__ import annotations

import asyncio
import json
import tempfile
from pathlib import Path
from typing import Any

import click
from arena import figures, namespace
from arena.ours import OURS, Gossiper, fresh_token
from arena.serf import SERF, Serf, fresh_key
from arena.trials import Plan, Sample, Side, run_round


def tell(line: str) -> None:
    click.echo(f"  {line}", err=True)


async def one_round(nodes: int, plan: Plan, number: int) -> dict[str, Sample]:
    """Start a Kairos network and a serf network, measure both, and stop them."""
    wire = namespace.Wire(OURS, SERF)
    token = fresh_token()
    key = fresh_key()
    with tempfile.TemporaryDirectory(prefix="kairos-bench-") as directory:
        sides = [
            Side("ours", [Gossiper(each, token) for each in range(nodes)]),
            Side("serf", [Serf(each, key, Path(directory)) for each in range(nodes)]),
        ]
        try:
            await run_round(sides if number % 2 else sides[::-1], wire, plan, tell)
        finally:
            await asyncio.gather(
                *[agent.kill() for side in sides for agent in side.agents if hasattr(agent, "process")]
            )
    return {side.name: side.sample for side in sides}


async def measure(nodes: int, plan: Plan, rounds: int) -> dict[str, figures.Figures]:
    """Measure one network size at one loss rate."""
    samples: dict[str, list[Sample]] = {"ours": [], "serf": []}
    for number in range(1, rounds + 1):
        click.echo(f"{nodes} nodes, {plan.loss} % loss, round {number} of {rounds}", err=True)
        for name, sample in (await one_round(nodes, plan, number)).items():
            samples[name].append(sample)
    row = {name: figures.figures_of(those) for name, those in samples.items()}
    row["ratio"] = figures.ratios(row["ours"], row["serf"])
    row["edgevpn"] = figures.against_edgevpn(row["ours"], nodes)
    return row | {f"worst_{name}": figures.worst_of(those) for name, those in samples.items()}


def report(rows: dict[str, dict[str, figures.Figures]], options: dict[str, Any]) -> dict[str, Any]:
    """Return the results as a JSON document, with `ratio`, `ours` and `serf` keyed by NODES/LOSS."""

    def picked(name: str) -> dict[str, figures.Figures]:
        return {key: {each: row[name][each] for each in figures.BOUNDS} for key, row in rows.items()}

    rest = {key: {name: row[name] for name in row if name != "ratio"} for key, row in rows.items()}
    return {"ratio": picked("ratio"), "ours": picked("ours"), "serf": picked("serf"), "all": rest, "command": options}


@click.command()
@click.option("--nodes", default="20,50", show_default=True, callback=figures.numbers, help="Agents of each kind.")
@click.option(
    "--loss", default="0,1", show_default=True, callback=figures.numbers, help="Percent of all packets that are lost."
)
@click.option("--rounds", default=3, show_default=True, help="Networks to take the median of.")
@click.option("--updates", default=30, show_default=True, help="Updates in each round.")
@click.option("--rest", default=20.0, show_default=True, help="Idle seconds to measure.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(file: Path | None, **options: Any) -> None:
    """Compare Kairos's gossip with serf's."""
    namespace.enter()
    rows = {
        f"{nodes}/{loss}": asyncio.run(
            measure(nodes, Plan(options["updates"], options["rest"], loss), options["rounds"])
        )
        for nodes in options["nodes"]
        for loss in options["loss"]
    }
    document = report(rows, options)
    click.echo(json.dumps(document["ratio"], indent=2))
    click.echo(figures.table(rows))
    if file is not None:
        file.write_text(json.dumps(document, indent=2))


if __name__ == "__main__":
    main()
