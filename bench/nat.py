"""Connects two sites through each pair of NAT kinds: `./run bench nat [--cell home:symmetric] [--runs N]`.

Each site has one agent without Kubernetes. There is no third machine, no IPv6 and no port mapping, and the lab's DHT is
used at the pace of the public one. The time runs from the moment at which both agents answer until each has pinged the
other through the VPN. Every run has new routers and a new token.

The cells that need NAT probing must connect in 19 of 20 runs. The others run beside another commit, and must not be
slower. After a run that fails, the benchmark does what `kairos doctor` prints, which must connect the sites. It exits
with 1 if one of these aims is missed. Needs root.
"""

from __future__ import annotations

import asyncio
import re
import signal
import sysconfig
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import combinations_with_replacement
from pathlib import Path
from statistics import median
from typing import Any

import click
from idling.commits import LAST_RELEASE, install_commit

from kairos_testing.agents import Agent, Status, fork_server, install_engine, until
from kairos_testing.lab import ForkServer, Lab, Machine
from kairos_testing.lab.internet import Internet, Site
from kairos_testing.lab.site import Router
from kairos_testing.sites import TIMEOUT, default_token, minimal_config, until_pings

KINDS = {
    "cloud": (Router.ONE_TO_ONE,),
    "home": (Router.USUAL,),
    "cgnat": (Router.RENUMBERING, Router.USUAL),
    "counting": (Router.COUNTING, Router.USUAL),
    "symmetric": (Router.SYMMETRIC, Router.USUAL),
    "no-udp": (Router.NO_UDP,),
}
"""The routers of each kind of site, from the outside. Of two, the first is the carrier's, which no user can change."""

CELLS = [":".join(pair) for pair in combinations_with_replacement(KINDS, 2)]
PROBED = ("home:counting", "home:symmetric", "cgnat:counting", "cgnat:symmetric")

LIMIT = 120.0
"""Seconds after which a run has failed."""

TOLERANCE = 1.0
"""Seconds by which our median may exceed the other commit's slowest run. A ping is sent twice a second."""

RUNS_PER_LAB = 32
"""Runs that share one DHT. A lab has room for 250 machines, and a run needs up to seven."""

FORWARD_ADVICE = re.compile(r"has a public address, forward its UDP ports (\d+) and (\d+) to ([\d.]+\d)")
RELAY_ADVICE = re.compile(r"HOST:(\d+) to p2p\.relays on one node( of each site)?.*?kairos install --relay")


@dataclass
class Run:
    """One attempt to connect two sites. `seconds` is None if it has failed."""

    cell: str
    program: str
    is_ours: bool = True
    seconds: float | None = None
    path: str = ""
    advice: str = "no advice"
    seconds_after_advice: float | None = None

    def __str__(self) -> str:
        if self.seconds is not None:
            return f"{self.path} {self.seconds:.1f} s"
        if not self.is_ours:
            return "no path"
        after = "no path" if self.seconds_after_advice is None else f"{self.path} {self.seconds_after_advice:.1f} s"
        return f"no path; with {self.advice}: {after}"


@dataclass
class Pair:
    """The two sites of a run."""

    internet: Internet
    run: Run
    token: str = field(default_factory=default_token)
    agents: list[Agent] = field(default_factory=list)
    public_routers: dict[Agent, Site] = field(default_factory=dict)
    machines: list[Machine] = field(default_factory=list)

    async def start(self) -> None:
        for kind in self.run.cell.split(":"):
            *outer, inner = KINDS[kind]
            carrier = await self.internet.add_site(outer[0], lan="100.64.0") if outer else None
            site = await self.internet.add_site(inner, behind=carrier)
            agent = Agent(await site.add(f"{site.router.name}-node"), self.run.program)
            self.agents.append(agent)
            self.machines += [agent.machine, site.router]
            if carrier:
                self.machines.append(carrier.router)
            else:
                self.public_routers[agent] = site
        await self._start_agents(self.agents)

    async def measure(self) -> None:
        self.run.seconds = await self._first_ping()
        if self.run.seconds is None and self.run.is_ours:
            await self._follow_advice()
            self.run.seconds_after_advice = await self._first_ping()
        await asyncio.gather(*(machine.power_off() for machine in self.machines))

    async def _start_agents(self, agents: Sequence[Agent], **p2p: Any) -> None:
        for agent in agents:
            agent.configure(minimal_config(self.token, minimum_nodes=3, **p2p))  # two nodes then start no cluster
            await agent.start()
        await until(agents, lambda _: True, TIMEOUT, "the agents")

    async def _first_ping(self) -> float | None:
        began = time.monotonic()
        try:
            async with asyncio.timeout(LIMIT):
                await until(self.agents, have_different_addresses, 2 * LIMIT, "the addresses")
                await until_pings(self.agents, 2 * LIMIT)
        except TimeoutError:
            return None
        seconds = time.monotonic() - began
        [status] = await until(self.agents[:1], lambda seen: bool(path_of(seen[0])), TIMEOUT, "the path")
        self.run.path = path_of(status)
        return seconds

    async def _follow_advice(self) -> None:
        """Forward the ports that the doctor names if the user can, or else set up the relay that it advises."""
        printed = {}
        for agent in self.agents:
            lines = (await agent.machine.run("kairos", "doctor", check=False, env={"COLUMNS": "2000"})).stdout
            printed[agent] = " ".join(line for line in lines.splitlines() if not line.startswith("ok"))
        for agent, site in self.public_routers.items():
            if found := FORWARD_ADVICE.search(printed[agent]):
                self.run.advice = "the advised ports"
                await site.forward(found[3], [int(found[1]), int(found[2])])
                return
        for agent in self.agents:
            if found := RELAY_ADVICE.search(printed[agent]):
                self.run.advice = "the advised relay"
                relay = await self.internet.add_public(f"{agent.name}-relay")
                self.machines.append(relay)
                await relay.start("kairos", "relay")  # the installed service runs this
                changed = self.agents if found[2] else [agent]
                await asyncio.gather(*(each.stop(signal.SIGTERM) for each in changed))
                await self._start_agents(changed, relays=[f"{relay.ipv4}:{found[1]}"])
                return


def have_different_addresses(seen: list[Status]) -> bool:
    """Agents that have not met may choose the same address, and would then ping themselves."""
    return len({status["me"]["address"] for status in seen} - {None, ""}) == 2


def path_of(status: Status) -> str:
    return next((each["path"] or "" for each in status["machines"] if each["peer"] != status["me"]["peer"]), "")


async def perform(runs: Sequence[Run], forks: ForkServer, jobs: int) -> None:
    """Perform some runs in one lab. They start one after the other, since only the start needs much CPU."""
    slots = asyncio.Semaphore(jobs)

    async def finish(pair: Pair) -> None:
        await pair.measure()
        slots.release()
        click.echo(f"{pair.run.cell}{'' if pair.run.is_ours else ', other commit'}: {pair.run}", err=True)

    async with Lab(forks=forks) as lab, asyncio.TaskGroup() as tasks:
        install_engine(lab)
        internet = await Internet.start(lab)
        for run in runs:
            await slots.acquire()
            pair = Pair(internet, run)
            await pair.start()
            tasks.create_task(finish(pair))


def perform_all(runs: list[Run], forks: ForkServer, jobs: int) -> list[Run]:
    for first in range(0, len(runs), RUNS_PER_LAB):
        asyncio.run(perform(runs[first : first + RUNS_PER_LAB], forks, jobs))
    return runs


def side_by_side(cells: Sequence[str], other: str) -> Iterator[Run]:
    ours = str(Path(sysconfig.get_path("scripts"), "kairos"))  # not forked, because the other commit cannot be
    for cell in cells:
        yield Run(cell, ours)
        yield Run(cell, other, is_ours=False)


def times(runs: Sequence[Run]) -> list[float]:
    return [run.seconds for run in runs if run.seconds is not None]


def spread(seconds: Sequence[float]) -> str:
    return f"{median(seconds):.1f} ({min(seconds):.0f} to {max(seconds):.0f})"


def summary(runs: Sequence[Run]) -> str:
    seconds = times(runs)
    return f"{len(seconds)} of {len(runs)}, {spread(seconds) if seconds else 'no path'}" if runs else "not run"


def matrix_entry(runs: Sequence[Run]) -> str:
    if not times(runs):
        return "no path" if runs else ""
    [(path, _)] = Counter(run.path for run in runs if run.seconds is not None).most_common(1)
    return f"{path} {median(times(runs)):.0f} s"


def missed_aims(ours: Sequence[Run], theirs: Sequence[Run]) -> Iterator[str]:
    """Judge the runs of one cell."""
    new = times(ours)
    old = times(theirs)
    if ours[0].cell in PROBED and 20 * len(new) < 19 * len(ours):
        yield "connects in fewer than 19 of 20 runs"
    if len(new) < len(old):
        yield "connects less often than the other commit"
    elif old and median(new) > max(old) + TOLERANCE:
        yield "is slower than the other commit"
    if any(run.seconds is None and run.seconds_after_advice is None for run in ours):
        yield "does not connect after the doctor's advice"


def report(runs: Sequence[Run], against: str) -> list[str]:
    """Print the matrix and a row for each cell. Return the aims that were missed."""
    ours = {cell: [run for run in runs if run.cell == cell and run.is_ours] for cell in CELLS}
    print("".join(f"{text:15}" for text in ("", *KINDS)).rstrip())
    for row in KINDS:
        entries = (matrix_entry(ours.get(f"{row}:{column}", [])) for column in KINDS)
        print("".join(f"{text:15}" for text in (row, *entries)).rstrip())
    print(f"\n{'runs, median seconds':22}{'working tree':30}{against:28}failed runs")
    missed = []
    for cell in filter(ours.get, CELLS):
        theirs = [run for run in runs if run.cell == cell and not run.is_ours]
        failures = " / ".join(str(run) for run in ours[cell] if run.seconds is None)
        print(f"{cell:22}{summary(ours[cell]):30}{summary(theirs):28}{failures}".rstrip())
        missed += [f"{cell} {aim}" for aim in missed_aims(ours[cell], theirs)]
    return missed


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--cell", "cells", multiple=True, type=click.Choice(CELLS), help="Only this one; repeatable.")
@click.option("--runs", default=20, type=click.IntRange(1), help="Runs of each cell that needs NAT probing.")
@click.option("--compared-runs", default=3, type=click.IntRange(1), help="Runs of each other cell that connects.")
@click.option("--against", default=LAST_RELEASE, metavar="COMMIT", help="The commit to compare with.")
@click.option("--jobs", default=16, type=click.IntRange(1), help="Runs at the same time. They mostly wait.")
def main(cells: tuple[str, ...], runs: int, compared_runs: int, against: str, jobs: int) -> None:
    probed = [cell for cell in cells or CELLS if cell in PROBED]
    compared = [cell for cell in cells or CELLS if cell not in PROBED]
    with tempfile.TemporaryDirectory() as directory, fork_server() as forks:
        other = install_commit(against, Path(directory)) if compared else ""
        first = [*side_by_side(compared, other), *(Run(cell, "kairos") for cell in probed * runs)]
        done = perform_all(first, forks, jobs)
        connecting = [cell for cell in compared if times([run for run in done if run.cell == cell])]
        done += perform_all(list(side_by_side(connecting * (compared_runs - 1), other)), forks, jobs)
    if missed := report(done, against):
        raise click.ClickException("; ".join(missed))


if __name__ == "__main__":
    main()
