"""Measures what idle nodes cost: `./run bench idle [--against COMMIT] [--seconds S] [--no-kubernetes] [--json FILE]`.

These networks idle at the same time, so that all see the same load. Their agents are services of systemd.

- Three nodes of upstream Kubernetes, with an application that has a pushed image, a volume and an Ingress with HTTPS.
- The same with the setting for metered links.
- Nodes without Kubernetes.
- The first and the last again, with the commit of --against. `--against ""` leaves them out.

    traffic      IP packets on the LAN interface, in both directions, including those of Kubernetes
    programs     started by the agent or its children, counted by `perf`
    connections  from the same processes to an API server
    CPU time     of the agent, its children, the data plane and systemd, but not of Kubernetes
    memory       of the agent and the data plane, counting each page once: their PSS on a machine of their own
    disk writes  of the agent, its children and the data plane. The second table names the changed files

Of several nodes of one kind, the largest result counts. The backups are taken before the measurement, and the DHT is
off. The results omit both, and other work that is done hourly or less often.
"""

from __future__ import annotations

import asyncio
import json
import sys
import tempfile
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import click
from idling import meter, networks, table
from idling.commits import install_commit
from tunnels.program import run_to_the_end, tell

from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.lab import Lab, Machine
from kairos_testing.volumes import fetch_restic

WINDOW = 600.0
"""Seconds to measure. Watches are renewed every 300 s, and several checks run every 600 s. A shorter time would count
those either too often or not at all."""

SETTLE = 90.0
"""Seconds before the measurement, in which the agents copy the backups, release memory and save the list of members."""

CLUSTER_SIZE = 3
METERED = {"metered": True}
THIS = "this"

Nodes = dict[str, list[Machine]]
"""Machines by their kind, as `idling.table` names it."""


async def start_version(stack: AsyncExitStack, program: str, nodes: int, clusters: Mapping[str, Any]) -> Nodes:
    """Start the networks of one version. `clusters` has the extra settings of each, by the kind of its workers."""
    found: Nodes = {}

    async def start_plain(lab: Lab) -> None:
        await networks.start_without_kubernetes(lab, program)
        found[table.PLAIN] = lab.machines

    async def start_cluster(lab: Lab, kind: str) -> None:
        master = await networks.start_cluster(lab, program, fetch_kubernetes(), fetch_restic(), clusters[kind])
        found[kind] = [each for each in lab.machines if each is not master]
        if kind == table.WORKER:
            found[table.MASTER] = [master]
        tell(f"a cluster of {program} runs its application")

    plain = await stack.enter_async_context(Lab(nodes, systemd=True))
    labs = {kind: await stack.enter_async_context(Lab(CLUSTER_SIZE, systemd=True)) for kind in clusters}
    await asyncio.gather(start_plain(plain), *(start_cluster(lab, kind) for kind, lab in labs.items()))
    return dict(sorted(found.items(), reverse=True))


async def measure_version(nodes: Nodes, seconds: float) -> table.Results:
    async def measure_kind(machines: list[Machine]) -> meter.Figures:
        return table.largest(await asyncio.gather(*(meter.measure(each, seconds) for each in machines)))

    await asyncio.gather(*(meter.count_traffic(each) for machines in nodes.values() for each in machines))
    await asyncio.sleep(SETTLE)
    return dict(zip(nodes, await asyncio.gather(*map(measure_kind, nodes.values())), strict=True))


async def measure(
    programs: Mapping[str, str], nodes: int, seconds: float, *, with_kubernetes: bool
) -> dict[str, table.Results]:
    """Return the results of each version. `programs` has their `kairos` executables. Raises LabError."""
    async with AsyncExitStack() as stack:
        starts = []
        for name, program in programs.items():
            clusters: dict[str, Any] = {table.WORKER: {}} if with_kubernetes else {}
            if with_kubernetes and name == THIS:
                clusters[table.METERED] = METERED
            starts.append(start_version(stack, program, nodes, clusters))
        versions = await asyncio.gather(*starts)
        tell(f"waiting for {SETTLE:.0f} s, then measuring for {seconds:.0f} s")
        results = await asyncio.gather(*(measure_version(each, seconds) for each in versions))
    return dict(zip(programs, results, strict=True))


@click.command(help=__doc__)
@click.option("--against", default="0fc96afe", show_default=True, metavar="COMMIT", help="The commit to compare with.")
@click.option("--seconds", type=click.FloatRange(1), default=WINDOW, show_default=True, help="How long to measure.")
@click.option("--kubernetes/--no-kubernetes", "--engine", default=True, help="Whether to measure the clusters too.")
@click.option("--nodes", type=click.IntRange(1), default=3, show_default=True, help="Nodes without Kubernetes.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(against: str, seconds: float, kubernetes: bool, nodes: int, file: Path | None) -> None:
    programs = {THIS: str(Path(sys.executable).with_name("kairos"))}
    with tempfile.TemporaryDirectory() as directory:
        if against:
            programs[against] = install_commit(against, Path(directory))
        results = run_to_the_end(measure(programs, nodes, seconds, with_kubernetes=kubernetes))
    for layout in (table.comparison, table.details):
        click.echo(layout(results[THIS], results.get(against, {}), against) + "\n")
    if file is not None:
        file.write_text(json.dumps(results))


if __name__ == "__main__":
    main()
