"""Cuts the power of each of three masters, while laptops request an application: `./run bench power_cuts`.

The masters run upstream Kubernetes, with CoreDNS, Traefik and ServiceLB set up as in k3s. The application has one pod,
and looks up a name in the cluster's DNS for each request. Before a cut, its pod and one each of CoreDNS and Traefik are
moved to the machine. No command follows the cut. The machine returns once the application works and ntfy has reported
the loss. In the end, all machines lose power. A second cluster beside it has failover turned off.

A run takes half an hour, because messages have their normal delays; only the one about silence comes sooner. The
benchmark fails if a gap is longer than 45 s, or if a cut does not give exactly two messages.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass

import click
from cutting.cluster import Cluster, running_cluster
from cutting.gaps import gaps_between
from cutting.phone import SILENCE, Phone

from kairos_testing.kubernetes import Distribution, fetch_kubernetes
from kairos_testing.kubernetes.k3s_addons import with_traefik
from kairos_testing.lab import LabError, Machine

AIM = 45.0
"""Seconds that the longest gap may have."""

MESSAGES = 2
"""Messages for each cut: the loss, and the return."""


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
    longest = max(longest, report(cluster, f"{machine.name} is on again", returned))
    return Cut(machine=machine.name, start=start, longest=longest)


async def count_messages(phone: Phone, cuts: Sequence[Cut], end: float) -> list[str]:
    """Print the messages from each cut to the next, and return the failures."""
    failures = []
    for cut, until in zip(cuts, [*(each.start for each in cuts[1:]), end], strict=True):
        messages = [each for each in await phone.messages(cut.start) if each.time < int(until)]
        click.echo(f"{cut.machine}: {len(messages)} messages")
        for message in messages:
            click.echo(f"  after {message.time - cut.start:3.0f} s, from {message.sender}: {message.title}")
        if len(messages) != MESSAGES:
            failures.append(f"the cut of {cut.machine} has given {len(messages)} messages")
    return failures


async def with_failover(distribution: Distribution, *, notifies: bool) -> list[str]:
    """Cut each machine in turn, and return the failures."""
    async with running_cluster(distribution, has_failover=True) as cluster:
        phone = await Phone.subscribe(cluster) if notifies else None
        machines = [agent.machine for agent in cluster.agents]
        cuts = [await cut_and_restore(cluster, machine, phone) for machine in machines]
        failures = [f"the gap of {each.machine} is longer than {AIM:g} s" for each in cuts if each.longest > AIM]
        if phone:
            start = time.time()
            await cluster.power_off()
            silence = await phone.until_told("the cluster is silent", start)
            failures += await count_messages(phone, cuts, silence.time)
            click.echo(f"All machines off, with --silence-after {SILENCE}s:")
            click.echo(f"  after {silence.time - start:3.0f} s, from ntfy: {silence.title}")
        click.echo(f"Longest gap with failover: {max(each.longest for each in cuts):.1f} s (aim: {AIM:g} s)")
    return failures


async def without_failover(distribution: Distribution) -> None:
    """Cut one machine of a cluster that leaves everything to Kubernetes."""
    async with running_cluster(distribution, has_failover=False) as cluster:
        machine = cluster.agents[0].machine
        start = await cut_off(cluster, machine, f"Without failover, {machine.name}")
        report(cluster, f"without failover, {machine.name} off", start)
        await cluster.power_off()


async def failures_of(run: Awaitable[list[str] | None]) -> list[str]:
    """Return an error as a failure, so that it does not end the other cluster."""
    try:
        return await run or []
    except LabError as error:
        click.echo(f"A cluster has failed: {error}")
        return [str(error)]


async def measure(*, notifies: bool, compares: bool) -> list[str]:
    """Return the failures."""
    distribution = await asyncio.to_thread(lambda: with_traefik(fetch_kubernetes()))
    runs: list[Awaitable[list[str] | None]] = [with_failover(distribution, notifies=notifies)]
    if compares:
        runs.append(without_failover(distribution))
    return [each for failures in await asyncio.gather(*map(failures_of, runs)) for each in failures]


@click.command()
@click.option("--notify/--no-notify", default=True, help="Count the messages, which takes most of the time.")
@click.option("--compare/--no-compare", default=True, help="Also measure a cluster without failover.")
def main(notify: bool, compare: bool) -> None:
    """Measure how long an application does not answer after the power cut of each master."""
    try:
        failures = asyncio.run(measure(notifies=notify, compares=compare))
    except LabError as error:
        raise click.ClickException(str(error)) from None
    if failures:
        raise click.ClickException("; ".join(failures))


if __name__ == "__main__":
    main()
