"""Lets pods without limits take all memory and CPU time of a small worker: `./run bench greedy_pods`.

The worker has 1 GiB and a disk of 20 MB/s, which also holds Python and Kairos. One pod leaks 10 MB/s, and starts again
when it is killed. Another runs two busy loops for each core. Two harmless pods run beside them, and the master pings
the worker through the VPN five times a second.

It fails if the worker goes offline, a ping waits over 2 s, or a pod other than the leaking one is killed.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import click

from kairos_testing.kubernetes import Distribution, K3sRelease, fetch_kubernetes
from kairos_testing.kubernetes.greedy_pods import Outcome, small_worker
from kairos_testing.lab import LabError

AIM = 2.0
"""Seconds that a ping may wait."""


async def measure(distribution: Distribution | K3sRelease, program: Path | None, seconds: float) -> Outcome:
    async with small_worker(distribution, program) as cluster:
        click.echo(f"allocatable memory:          {await cluster.allocatable() >> 20} MiB")
        click.echo(f"limit of all pods:           {cluster.pods_limit() >> 20} MiB")
        return await cluster.endure(seconds)


@click.command()
@click.option(
    "--k3s", type=click.Path(file_okay=False, path_type=Path), help="Use this release from `kairos k3s download`."
)
@click.option(
    "--kairos",
    "program",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True, path_type=Path),
    help="Run the agents of another virtual environment: its bin/kairos.",
)
@click.option("--seconds", type=click.IntRange(60), default=180, show_default=True, help="How long the pods run.")
def main(k3s: Path | None, program: Path | None, seconds: int) -> None:
    """Measure how a small worker endures a pod that leaks memory, and one that takes all CPU time."""
    try:
        outcome = asyncio.run(measure(K3sRelease.read(k3s) if k3s else fetch_kubernetes(), program, seconds))
    except LabError as error:
        raise click.ClickException(str(error)) from None
    click.echo(f"the leaking pod was killed:  {outcome.leaks_ended} times")
    click.echo(f"other pods that were killed: {', '.join(outcome.killed) or 'none'}")
    click.echo(f"the worker was offline for:  {outcome.offline:.0f} s")
    click.echo(f"longest wait for a ping:     {outcome.longest_ping_wait:.2f} s (aim: {AIM:g} s)")
    if not outcome.leaks_ended:
        raise click.ClickException("the leaking pod was never killed, so the worker may have had memory left")
    if outcome.killed or outcome.offline or outcome.longest_ping_wait > AIM:
        raise click.ClickException("the worker has suffered from its pods")


if __name__ == "__main__":
    main()
