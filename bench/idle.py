"""Measures what idle nodes cost: `./run bench idle RELEASE [--metered] [--against COMMIT] [--json FILE]`.

RELEASE is a directory from `kairos k3s download`. Two networks idle at the same time, with their agents under systemd:

- Three nodes of k3s with all add-ons, and an application that has a pushed image, a volume and an Ingress with HTTPS.
- Three nodes without Kubernetes.

With `--against`, that commit runs both too, so that all see the same load.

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
from dataclasses import replace
from pathlib import Path

import click
from idling import meter, networks, table
from idling.commits import install_commit
from tunnels.program import run_to_the_end, tell

from kairos_testing.kubernetes import K3sRelease
from kairos_testing.lab import Lab, Machine
from kairos_testing.volumes import fetch_restic

WINDOW = 600.0
"""Seconds to measure. Watches are renewed every 300 s, and several checks run every 600 s. A shorter time would count
those either too often or not at all."""

SETTLE = 90.0
"""Seconds before the measurement, in which the agents copy the backups, release memory and save the list of members."""

SIZE = 3
THIS = "this"

Nodes = dict[str, list[Machine]]
"""Machines by their kind, as `idling.table` names it."""


async def start_version(stack: AsyncExitStack, program: str, k3s: K3sRelease, *, is_metered: bool) -> Nodes:
    """Start the two networks of one version."""
    plain = await stack.enter_async_context(Lab(SIZE, systemd=True))
    cluster = await stack.enter_async_context(Lab(SIZE, systemd=True))
    await networks.start_without_kubernetes(plain, program)
    master = await networks.start_cluster(cluster, program, k3s, fetch_restic(), is_metered=is_metered)
    tell(f"a cluster of {program} runs its application")
    workers = [each for each in cluster.machines if each is not master]
    kind = table.METERED if is_metered else table.WORKER
    return {kind: workers, table.MASTER: [master], table.PLAIN: plain.machines}


async def measure_version(nodes: Nodes, seconds: float) -> table.Results:
    async def measure_kind(machines: list[Machine]) -> meter.Figures:
        return table.largest(await asyncio.gather(*(meter.measure(each, seconds) for each in machines)))

    await asyncio.gather(*(meter.count_traffic(each) for machines in nodes.values() for each in machines))
    await asyncio.sleep(SETTLE)
    return dict(zip(nodes, await asyncio.gather(*map(measure_kind, nodes.values())), strict=True))


async def measure(
    programs: Mapping[str, str], k3s: K3sRelease, seconds: float, *, is_metered: bool
) -> dict[str, table.Results]:
    """Return the results of each version. `programs` has their `kairos` executables. Raises LabError."""
    async with AsyncExitStack() as stack:
        versions = [await start_version(stack, each, k3s, is_metered=is_metered) for each in programs.values()]
        tell(f"waiting for {SETTLE:.0f} s, then measuring for {seconds:.0f} s")
        results = await asyncio.gather(*(measure_version(each, seconds) for each in versions))
    return dict(zip(programs, results, strict=True))


@click.command(help=__doc__)
@click.argument("release", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--metered", is_flag=True, help="Set p2p.metered in the cluster.")
@click.option("--against", default="", metavar="COMMIT", help="A commit to compare with.")
@click.option("--seconds", type=click.FloatRange(1), default=WINDOW, show_default=True, help="How long to measure.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(release: Path, metered: bool, against: str, seconds: float, file: Path | None) -> None:
    k3s = K3sRelease.read(release)
    k3s = replace(k3s, addons=k3s.available_addons)
    programs = {THIS: str(Path(sys.executable).with_name("kairos"))}
    with tempfile.TemporaryDirectory() as directory:
        if against:
            programs[against] = install_commit(against, Path(directory))
        results = run_to_the_end(measure(programs, k3s, seconds, is_metered=metered))
    for layout in (table.comparison, table.details):
        click.echo(layout(results[THIS], results.get(against, {}), against) + "\n")
    if file is not None:
        file.write_text(json.dumps(results))


if __name__ == "__main__":
    main()
