"""Compares two versions of the VPN: `./run bench vpn_pairs /path/to/the/other/kairos [--profile …] [--tests …]`.

The other version is typically an older commit with its own `.venv`. Each version has its own two machines and link.
Each round runs each test (`tunnels/trials.py`) over both, in alternating order. `ratio` is the median ratio of this
version to the other, `cpu` the same for CPU time, and `better` the number of rounds that this version won.
"""

from __future__ import annotations

import json
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Any

import click
from tunnels import testbed, trials
from tunnels.figures import Round
from tunnels.program import run_to_the_end, tell
from tunnels.tunnel import Ours
from vpn import words

from kairos_testing.agents import Agent
from kairos_testing.lab import Lab, Machine

USUAL = ("tcp1", "rev", "udp64", "udpmix", "rtt")
THIS = "this"
OTHER = "other"


class Version(Ours):
    """Two agents that run the same Kairos version. The path of the `kairos` executable identifies the version."""

    def __init__(self, name: str, program: str) -> None:
        super().__init__()
        self.name = name
        self._program = program

    def agent(self, machine: Machine) -> Agent:
        return Agent(machine, self._program)


async def race(other: str, profile: str, tests: tuple[str, ...], rounds: int, seconds: float) -> list[Round]:
    """Start the VPNs of both Kairos versions and measure all rounds. Raises LabError."""
    async with AsyncExitStack() as stack:
        sides = []
        for version in (Version(THIS, str(Path(sys.executable).with_name("kairos"))), Version(OTHER, other)):
            bed = await testbed.lay(await stack.enter_async_context(Lab()), profile, lossy=False)
            await version.start(bed)
            await version.is_up(bed)
            sides.append((version, bed))
        found: list[Round] = []
        for number in range(rounds):
            row: dict[str, dict[str, trials.Sample]] = {THIS: {}, OTHER: {}}
            for turn, test in enumerate(tests, number):
                for version, bed in sides if turn % 2 else reversed(sides):
                    row[version.name][test] = await trials.measure(test, bed, version, (), seconds)
                tell(f"round {number + 1}, {test}: " + "  ".join(f"{n} {s[test].value:.4g}" for n, s in row.items()))
            found.append(row)
        return found


def figures_of(rounds: list[Round], test: str) -> dict[str, Any]:
    """Return each Kairos version's median result, the median ratio, and the number of rounds this version won."""
    ratios = [each[THIS][test].value / each[OTHER][test].value for each in rounds]
    better = sum(ratio < 1 if test in trials.ROUND_TRIPS else ratio > 1 for ratio in ratios)
    spent = [each[THIS][test].cpu / max(each[OTHER][test].cpu, 0.01) for each in rounds]
    values = {name: round(median(each[name][test].value for each in rounds), 3) for name in (THIS, OTHER)}
    return values | {"ratio": round(median(ratios), 3), "better": better, "cpu": round(median(spent), 3)}


@click.command()
@click.argument("other", type=click.Path(exists=True, dir_okay=False, resolve_path=True))
@click.option("--profile", type=click.Choice(testbed.PROFILES), default="default", show_default=True)
@click.option("--tests", default=",".join(USUAL), show_default=True, callback=words(list(trials.TESTS)))
@click.option("--rounds", type=click.IntRange(1), default=7, show_default=True, help="Rounds to take the median of.")
@click.option("--seconds", default=3.0, show_default=True, help="Duration of one test in seconds.")
def main(other: str, profile: str, tests: tuple[str, ...], rounds: int, seconds: float) -> None:
    """Compare this version's VPN with another version's."""
    found = run_to_the_end(race(other, profile, tests, rounds, seconds))
    click.echo(json.dumps({test: figures_of(found, test) for test in tests}, indent=2))


if __name__ == "__main__":
    main()
