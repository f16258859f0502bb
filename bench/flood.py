"""Measures the cost of a handshake flood: `./run bench flood [--rate N] [--sources N] [--rounds N] [--seconds S] …`.

Two normal agents run in a lab, with an attacker on a third machine. Like a compromised member, the attacker knows the
target's public key. It sends handshake initiations with a valid mac1 from `--sources` unused addresses
(`tunnels/spoof.py`). Each round measures one TCP stream through the VPN to the target (`tcp1`) and from it (`rev`),
under three conditions in rotating order:

    quiet      without the attacker
    control    the attacker sends the same frames at the same rate to a port of the target that is never read
    flood      the attacker sends them to the VPN's port

Results are medians over the rounds, both of the values and of each round's ratios of `flood` to the other conditions.

The limit applies to the ratio to `quiet`, because that is what peers notice. It is strict, because the attacker shares
the CPUs with both agents and both iperf3 processes. The ratio to `control` excludes that effect and has no limit.

After the rounds, the flood continues until a session has been renewed, unless one already was. The JSON has `gbits`
{condition: {test: value}}, `ratio` {condition: {test: flood / condition}}, `cpu` (cores used by the target's data
plane), `sent` (the attacker's frames per second), `frames` (totals by condition), `drops` (the target's, by reason),
`renewed` (the session's age at renewal), `bounds` and `rounds` (all samples).
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median
from typing import Any

import click
from tunnels import figures, testbed
from tunnels.program import run_to_the_end, tell
from tunnels.siege import SOURCES, Flood, Siege
from tunnels.tunnel import Ours

from kairos_testing.lab import Lab
from kairos_testing.mesh import ping

TESTS = ("tcp1", "rev")
CONDITIONS = QUIET, CONTROL, FLOOD = "quiet", "control", "flood"
BOUNDS = tuple((figures.Goal(QUIET, test, 0.7),) for test in TESTS)
MAX_SOURCES = 60_000
"""Each source has its own port and an address in SOURCES."""
REKEY = 120.0
"""Seconds after which a session in use is renewed (WireGuard's REKEY_AFTER_TIME)."""
LATE = 20.0
"""Further seconds within which the renewal must succeed."""


@dataclass(frozen=True, slots=True)
class Options:
    """The benchmark's options. `seconds` is the duration of one test."""

    profile: str
    rate: int
    sources: int
    rounds: int
    seconds: float
    renewal: bool


@dataclass(frozen=True, slots=True)
class Noted:
    """The results of the flood benchmark.

    `oldest` is the highest age that a VPN session reached before its renewal, or None if none was renewed.
    """

    rounds: list[figures.Round]
    rates: list[float]
    frames: Mapping[str, int]
    drops: dict[str, int]
    oldest: float | None


async def endure(plan: Options) -> Noted:
    """Start the test machines, and run all rounds of the handshake flood benchmark. Raises LabError."""
    async with Lab() as lab:
        bed = await testbed.lay(lab, plan.profile, lossy=True)  # with a bridge, so the attacker can connect too
        attacker = await lab.add("attacker")
        await bed.two.run("ip", "route", "add", SOURCES, "via", attacker.ipv4)
        ours = Ours()
        await ours.start(bed)
        await ours.is_up(bed)
        siege = Siege(bed, ours, attacker, Flood(plan.rate, plan.sources))
        watch = Watch(siege)
        rounds = [await one_round(siege, watch, plan, number) for number in range(plan.rounds)]
        if plan.renewal and watch.oldest is None:
            async with siege.attack(FLOOD):
                await watch.until_renewed()
        return Noted(rounds, siege.rates, siege.frames, await siege.drops(), watch.oldest)


class Watch:
    """Detects when the VPN session is renewed during the handshake flood."""

    def __init__(self, siege: Siege) -> None:
        self._siege = siege
        self.oldest: float | None = None

    async def look(self, before: float, began: float) -> None:
        """If the VPN session was renewed since the time `began`, record how old the session was at its renewal.

        `before` is the session's age at `began`.
        """
        age = await self._siege.age()
        seconds = time.monotonic() - began
        if age < seconds:
            self.oldest = max(self.oldest or 0.0, before + seconds - age)

    async def until_renewed(self) -> None:
        """Send light traffic until a session is renewed or the timeout expires."""
        before = await self._siege.age()
        began = time.monotonic()
        tell(f"the session is {before:.0f} s old: waiting until it is renewed under the flood")
        while self.oldest is None and before + time.monotonic() - began < REKEY + LATE:
            await ping(self._siege.bed.one, self._siege.ours.hosts[1])
            await asyncio.sleep(0.5)
            await self.look(before, began)


async def one_round(siege: Siege, watch: Watch, plan: Options, number: int) -> figures.Round:
    """Run each test once under each flood condition. The order rotates with each round."""
    found: dict[str, dict[str, Any]] = {condition: {} for condition in CONDITIONS}
    first = number % len(CONDITIONS)
    for condition in (*CONDITIONS[first:], *CONDITIONS[:first]):
        async with siege.attack(condition):
            before = await siege.age()
            began = time.monotonic()
            for test in TESTS:
                found[condition][test] = await siege.measure(test, plan.seconds)
            if condition == FLOOD:
                await watch.look(before, began)
    row = "  ".join(f"{name} {' / '.join(f'{each[test].value:.3g}' for test in TESTS)}" for name, each in found.items())
    tell(f"round {number + 1}, {' / '.join(TESTS)}: {row}")
    return found


def report(noted: Noted, plan: Options) -> dict[str, Any]:
    """Return the results as a JSON document."""
    found = figures.ratios(noted.rounds, FLOOD)
    samples = [
        {name: {test: asdict(s) for test, s in row.items()} for name, row in each.items()} for each in noted.rounds
    ]
    return {
        "gbits": figures.values(noted.rounds),
        "ratio": found,
        "cpu": figures.costs(noted.rounds),
        "sent": round(median(noted.rates)),
        "frames": dict(noted.frames),
        "drops": noted.drops,
        "renewed": noted.oldest,
        "bounds": [*figures.verdicts(found, BOUNDS), renewal(noted.oldest, is_awaited=plan.renewal)],
        "rounds": samples,
        "command": asdict(plan),
        "machine": {"cores": os.cpu_count(), "kernel": os.uname().release, "python": sys.version.split()[0]},
    }


def renewal(oldest: float | None, *, is_awaited: bool) -> dict[str, object]:
    """Return a verdict on whether the VPN session was renewed in time.

    If no session was renewed, the check fails only if the benchmark waited for a renewal.
    """
    limit = REKEY + LATE
    shown = "not renewed" if oldest is None else f"after {oldest:.0f} s"
    met = None if oldest is None and not is_awaited else oldest is not None and oldest <= limit
    return {"bound": f"a session is renewed within {limit:g} s", "found": shown, "met": met}


def table(document: dict[str, Any]) -> str:
    """Format a table of throughput and data plane CPU use, with one row for each flood condition.

    The number in brackets is the throughput under the flood divided by that row's throughput.
    """
    lines = ["| | TCP towards the target, Gbit/s | TCP from it, Gbit/s | data plane, cores |", "|---|---|---|---|"]
    for condition in CONDITIONS:
        ratio = document["ratio"].get(condition, {})
        cells = [
            f"{document['gbits'][condition][test]:.2f}" + (f" ({ratio[test]:.2f})" if ratio else "") for test in TESTS
        ]
        cores = " / ".join(f"{document['cpu'][condition][test]['cores']:.2f}" for test in TESTS)
        lines.append(f"| {condition} | {' | '.join(cells)} | {cores} |")
    return "\n".join(lines)


@click.command()
@click.option("--profile", type=click.Choice(testbed.PROFILES), default="default", show_default=True)
@click.option("--rate", type=click.IntRange(1), default=5000, show_default=True, help="Handshakes per second.")
@click.option("--sources", type=click.IntRange(1, MAX_SOURCES), default=10_000, show_default=True)
@click.option("--rounds", type=click.IntRange(1), default=5, show_default=True, help="Rounds to take the median of.")
@click.option("--seconds", default=5.0, show_default=True, help="Duration of one test in seconds.")
@click.option("--renewal/--no-renewal", default=True, show_default=True, help="Wait up to 2 minutes for a rekey.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(file: Path | None, **options: Any) -> None:
    """Measure the throughput that legitimate peers keep during a handshake flood."""
    plan = Options(**options)
    show(report(run_to_the_end(endure(plan)), plan), file)


def show(document: dict[str, Any], file: Path | None) -> None:
    """Print the table and the checked limits, and write the JSON."""
    if file is not None:
        file.write_text(json.dumps(document, indent=2))
    click.echo(table(document))
    click.echo(
        f"\nthe attacker sent {document['sent']} frames per second; frames that the target node dropped: "
        f"{document['drops']}\n"
    )
    for verdict in document["bounds"]:
        click.echo(figures.told(verdict))


if __name__ == "__main__":
    main()
