"""Cuts the power of each of three machines, while laptops request an application: `./run bench power_cuts`.

The machines run upstream Kubernetes, with CoreDNS, Traefik and ServiceLB set up as in k3s, or with `--k3s` a release of
k3s. The application has one pod, and looks up a name in the cluster's DNS for each request. Before a cut, its pod and
one each of CoreDNS and Traefik are moved to the machine, unless that is the only master. No command follows the cut.

These clusters run one after another, for about an hour in all:

three-masters   fails if a gap is longer than 45 s, or if ntfy misses a loss, a return, or the final loss of all power
one-master      has the application on its two workers; fails if over 1 % of the requests fail from 45 s after a cut on
no-closing      three masters that cannot close connections, as on a Raspberry Pi
no-failover     three masters that leave everything to Kubernetes
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import click
from cutting.cluster import Cluster, running_cluster
from cutting.gaps import gaps_between
from cutting.phone import SILENCE, Phone

from kairos_testing.kubernetes import Distribution, K3sRelease, fetch_kubernetes
from kairos_testing.kubernetes.k3s_addons import with_traefik
from kairos_testing.lab import LabError, Machine

AIM = 45.0
"""Seconds that the longest gap may have."""

MAX_FAILED = 0.01
"""The share of the requests that may fail after that time, with one master."""

OFF_TIME = 150.0
"""Seconds for which a machine of that cluster stays off. The clients send over 200 requests that count."""

RELOAD_TIME = 150.0
"""Seconds until CoreDNS has loaded its block for .kairos. A reload needs the API server."""

CLUSTERS = ("three-masters", "one-master", "no-closing", "no-failover")


@dataclass(frozen=True, slots=True, kw_only=True)
class Cut:
    """The result of one power cut. `start` is its Unix time, and `longest` the longest gap of any client."""

    machine: str
    start: float
    longest: float


def report(cluster: Cluster, title: str, start: float) -> float:
    """Print each client's gaps from a Unix time until now, and return the longest."""
    results = {client.name: gaps_between(client.requests(), start, time.time()) for client in cluster.clients}
    for name, gaps in results.items():
        failures = f"{gaps.failed:3} of {gaps.total:3} requests failed"
        last = f", the last after {gaps.last_failure:.1f} s" if gaps.failed else ""
        click.echo(f"{title:29} {name:17} longest gap {gaps.longest:5.1f} s; {failures}{last}")
    return max(gaps.longest for gaps in results.values())


async def cut_off(cluster: Cluster, machine: Machine, title: str) -> float:
    """Cut a machine's power, and return the Unix time of that once the application works again."""
    await cluster.gather_on(machine.name)
    leaders = await cluster.leaders_on(machine.name)
    click.echo(f"{title} loses power. Leaders on it: {', '.join(leaders) or 'none'}")
    start = time.time()
    await machine.power_off()
    await cluster.until_answered(since=start)
    return start


async def cut_and_restore(cluster: Cluster, machine: Machine, phone: Phone | None) -> Cut:
    """Cut a machine's power and turn it on again. With a phone, wait for the message about each."""
    start = await cut_off(cluster, machine, machine.name)
    if phone:
        await phone.until_told(f"{machine.name} does not answer", start)
    longest = report(cluster, f"{machine.name} is off", start)
    returned = time.time()
    await machine.power_on()
    await cluster.until_well()
    if phone:
        await phone.until_told(f"{machine.name} answers again", returned)
        await asyncio.sleep(1)  # ntfy has whole seconds, so this message could count for the next cut
    longest = max(longest, report(cluster, f"{machine.name} is on again", returned))
    return Cut(machine=machine.name, start=start, longest=longest)


async def print_messages(phone: Phone, cuts: Sequence[Cut], end: float) -> None:
    """Print the messages from each cut to the next."""
    for cut, until in zip(cuts, [*(each.start for each in cuts[1:]), end], strict=True):
        messages = [each for each in await phone.messages(cut.start) if each.time < int(until)]
        click.echo(f"{cut.machine}: {len(messages)} messages")
        for message in messages:
            click.echo(f"  after {message.time - cut.start:3.0f} s, from {message.sender}: {message.title}")


async def with_failover(distribution: Distribution | K3sRelease, *, count: int, notifies: bool) -> list[str]:
    """Cut each machine in turn, and return the failures."""
    async with running_cluster(distribution, has_failover=True) as cluster:
        phone = await Phone.subscribe(cluster) if notifies else None
        machines = [agent.machine for agent in cluster.agents[:count]]
        cuts = [await cut_and_restore(cluster, machine, phone) for machine in machines]
        failures = [f"the gap of {each.machine} is longer than {AIM:g} s" for each in cuts if each.longest > AIM]
        if phone:
            start = time.time()
            await cluster.power_off()
            silence = await phone.until_told("the cluster is silent", start)
            await print_messages(phone, cuts, silence.time)
            click.echo(f"All machines off, with --silence-after {SILENCE}s:")
            click.echo(f"  after {silence.time - start:3.0f} s, from ntfy: {silence.title}")
        click.echo(f"Longest gap with failover: {max(each.longest for each in cuts):.1f} s (aim: {AIM:g} s)")
    return failures


async def without_failover(distribution: Distribution | K3sRelease) -> None:
    """Cut one machine of a cluster that leaves everything to Kubernetes."""
    async with running_cluster(distribution, has_failover=False) as cluster:
        machine = cluster.agents[0].machine
        start = await cut_off(cluster, machine, f"Without failover, {machine.name}")
        report(cluster, f"without failover, {machine.name} off", start)
        await cluster.power_off()


async def without_closing(distribution: Distribution | K3sRelease, *, count: int) -> None:
    """Cut each of three masters whose kernels cannot close connections."""
    async with running_cluster(distribution, has_failover=True, closes_connections=False) as cluster:
        cuts = [await cut_and_restore(cluster, agent.machine, None) for agent in cluster.agents[:count]]
        click.echo(f"Longest gap without the closing of connections: {max(each.longest for each in cuts):.1f} s")
        await cluster.power_off()


async def with_one_master(distribution: Distribution | K3sRelease, *, count: int) -> list[str]:
    """Cut the only master and each worker in turn, and return the failures."""
    failures = []
    async with running_cluster(distribution, has_failover=True, masters=1) as cluster:
        await asyncio.sleep(RELOAD_TIME)
        for agent in sorted(cluster.agents, key=lambda each: each.name != cluster.only_master)[:count]:
            is_master = agent.name == cluster.only_master
            title = f"{'master' if is_master else 'worker'} {agent.name}"
            if not is_master:
                await cluster.gather_on(agent.name)
            start = time.time()
            await agent.machine.power_off()
            await asyncio.sleep(OFF_TIME)
            report(cluster, f"{title} is off", start)
            late = [each for client in cluster.clients for each in client.requests() if each.time > start + AIM]
            errors = [each.error for each in late if each.error]
            click.echo(f"{title}: from {AIM:g} s on, {len(errors)} of {len(late)} requests failed")
            if not late or len(errors) > MAX_FAILED * len(late):
                failures.append(f"too many requests fail without the {title}: {errors[-1:]}")
            returned = time.time()
            await agent.machine.power_on()
            await cluster.until_well()
            report(cluster, f"{title} is on again", returned)
        await cluster.power_off()
    return failures


async def measure(
    distribution: Distribution | K3sRelease, clusters: Sequence[str], *, count: int, notifies: bool
) -> list[str]:
    """Return the failures. An error in one cluster does not end the others."""
    runs: dict[str, Callable[[Distribution | K3sRelease], Awaitable[list[str] | None]]] = {
        "three-masters": partial(with_failover, count=count, notifies=notifies),
        "one-master": partial(with_one_master, count=count),
        "no-closing": partial(without_closing, count=count),
        "no-failover": without_failover,
    }
    failures = []
    for name in clusters:
        click.echo(f"The cluster {name}:")
        try:
            failures += await runs[name](distribution) or []
        except LabError as error:
            click.echo(f"The cluster has failed: {error}")
            failures.append(str(error))
    return failures


@click.command()
@click.argument("clusters", nargs=-1, type=click.Choice(CLUSTERS))
@click.option(
    "--k3s", type=click.Path(file_okay=False, path_type=Path), help="Use this release from `kairos k3s download`."
)
@click.option("--cuts", type=click.IntRange(1, 3), default=3, help="Cut only so many machines of each cluster.")
@click.option("--notify/--no-notify", default=True, help="Wait for the messages of three masters, which takes long.")
@click.option("--compare/--no-compare", default=True, help="Also measure a cluster without failover.")
def main(clusters: Sequence[str], k3s: Path | None, cuts: int, notify: bool, compare: bool) -> None:
    """Measure how long an application does not answer after the power cut of each machine."""
    clusters = clusters or [name for name in CLUSTERS if compare or name != "no-failover"]
    try:
        distribution = K3sRelease.read(k3s, ("servicelb", "traefik")) if k3s else with_traefik(fetch_kubernetes())
        failures = asyncio.run(measure(distribution, clusters, count=cuts, notifies=notify))
    except LabError as error:
        raise click.ClickException(str(error)) from None
    if failures:
        raise click.ClickException("; ".join(failures))


if __name__ == "__main__":
    main()
