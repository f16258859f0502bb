"""Compares Kairos with other VPNs: `./run bench vpn [--profile default|wire] [--loss PCT] [--tests …] [--peers …]
[--rounds N] [--congestion NAME] [--window BYTES] [--wireguard-go PROGRAM]`.

Two lab machines are connected concurrently by the bare link, by two complete Kairos agents, and by the other VPNs, each
tuned for speed (see `tunnels/*.py`). Missing VPNs are installed from Debian's packages. Under systemd that may start
daemons, which do not interfere but keep running.

Each round runs each test once per VPN, in rotating order. Results are medians over the rounds, both of the values and
of the same-round ratios. `tunnels/testbed.py` describes the profiles and the loss, `tunnels/trials.py` the tests.

The JSON has `ours` {test: value}, `ratio` {peer: {test: ours / peer}}, `peers` {peer: {test: value}}, `cpu` (the
daemons' cost), `bounds` (the targets, and whether they are met) and `rounds` (all samples). For `rtt` and `storm`,
values are microseconds above the bare link's, and ratios compare whole round trips. Loss implies the profile `wire`.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import click
from tunnels import figures, testbed, trials
from tunnels.nebula import Nebula
from tunnels.pods import Flannel, OursWithPods, Pods
from tunnels.program import run_to_the_end, tell
from tunnels.tunnel import Bare, Ours, Tunnel
from tunnels.wireguard import NewWireguardGo, WireguardGo

from kairos_testing.lab import Lab, LabError

USUAL = (Bare, WireguardGo, Nebula)
PODS = (Pods, Flannel)
"""Optional pod-to-pod measurements of Kairos."""
PEERS: dict[str, type[Tunnel]] = {each.name: each for each in (*USUAL, *PODS)}


@dataclass(frozen=True, slots=True)
class Options:
    """The benchmark's options. `seconds` is the duration of one test."""

    profile: str
    loss: float
    tests: tuple[str, ...]
    peers: tuple[str, ...]
    rounds: int
    seconds: float
    congestion: str
    window: str
    wireguard_go: str | None = None


async def race(plan: Options) -> list[figures.Round]:
    """Start all VPNs, and run all rounds of the benchmark. Raises LabError."""
    async with Lab() as lab:
        options = {"congestion": plan.congestion, "window": plan.window}
        bed = await testbed.lay(lab, plan.profile, lossy=plan.loss > 0, **options)
        # Start Kairos first, so that it cannot mistake another VPN's interface for its LAN.
        ours = OursWithPods(lab) if set(plan.peers) & {each.name for each in PODS} else Ours()
        tunnels = [ours, *[PEERS[name]() for name in plan.peers]]
        if plan.wireguard_go:
            tunnels.append(NewWireguardGo(plan.wireguard_go))
        for tunnel in tunnels:
            await tunnel.start(bed)
            await tunnel.is_up(bed)
            tell(f"{tunnel.name} is up")
        if plan.loss:
            await testbed.lose(bed, plan.loss)
        return [await one_round(bed, tunnels, plan, number) for number in range(plan.rounds)]


async def one_round(bed: testbed.Testbed, tunnels: Sequence[Tunnel], plan: Options, number: int) -> figures.Round:
    """Run each test once per VPN. The order rotates with each round and test."""
    found: dict[str, dict[str, trials.Sample]] = {tunnel.name: {} for tunnel in tunnels}
    for turn, test in enumerate(plan.tests, number):
        first = turn % len(tunnels)
        for tunnel in (*tunnels[first:], *tunnels[:first]):
            below = {tunnel.name, *tunnel.below, *(other.name for other in tunnels if not other.is_quiet)}
            others = [other for other in tunnels if other.name not in below]
            found[tunnel.name][test] = await measured(test, bed, tunnel, others, plan.seconds)
        row = "  ".join(f"{name} {samples[test].value:.4g}" for name, samples in found.items())
        tell(f"round {number + 1}, {test}: {row}")
    return found


async def measured(
    test: str, bed: testbed.Testbed, tunnel: Tunnel, others: Sequence[Tunnel], seconds: float
) -> trials.Sample:
    """Run a test, and retry once on an error: a saturated VPN may lose iperf3's control messages. Raises LabError."""
    try:
        return await trials.measure(test, bed, tunnel, others, seconds)
    except LabError as error:
        tell(f"retrying: {error}")
        return await trials.measure(test, bed, tunnel, others, seconds)


def report(rounds: Sequence[figures.Round], plan: Options) -> dict[str, Any]:
    """Return the results as a JSON document."""
    medians = figures.values(rounds)
    found = figures.ratios(rounds)
    samples = [{name: {test: asdict(s) for test, s in row.items()} for name, row in each.items()} for each in rounds]
    return {
        "ours": medians.pop(figures.OURS),
        "ratio": found,
        "peers": medians,
        "cpu": figures.costs(rounds),
        "bounds": figures.verdicts(found, figures.bounds_of(plan.profile, plan.loss)),
        "rounds": samples,
        "command": asdict(plan),
        "machine": {"cores": os.cpu_count(), "kernel": os.uname().release, "python": sys.version.split()[0]},
    }


def words(known: Sequence[str]) -> Any:
    """Return a click callback that parses a comma-separated list and accepts only the given words."""

    def read(_context: object, _parameter: object, value: str) -> tuple[str, ...]:
        found = tuple(dict.fromkeys(part for part in value.split(",") if part))
        if unknown := [each for each in found if each not in known]:
            raise click.BadParameter(f"{', '.join(unknown)}: not one of {', '.join(known)}")
        return found

    return read


@click.command()
@click.option("--profile", type=click.Choice(testbed.PROFILES), default="default", show_default=True)
@click.option("--loss", type=click.FloatRange(0, 50), default=0.0, show_default=True, help="Percent of frames lost.")
@click.option("--tests", default=",".join(trials.TESTS), show_default=True, callback=words(list(trials.TESTS)))
@click.option("--peers", default=",".join(each.name for each in USUAL), show_default=True, callback=words(list(PEERS)))
@click.option("--rounds", type=click.IntRange(1), default=5, show_default=True, help="Rounds to take the median of.")
@click.option("--seconds", default=5.0, show_default=True, help="Duration of one test in seconds.")
@click.option(
    "--congestion",
    default=testbed.congestion_here,
    show_default="the machine's",
    help="TCP congestion control for all VPNs. Linux's default is cubic.",
)
@click.option(
    "--window",
    default="",
    show_default="the machine's",
    help="UDP socket buffer of iperf3 for all VPNs, such as 2M. Linux's default holds 277 packets of 64 bytes.",
)
@click.option(
    "--wireguard-go",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True),
    help="A current wireguard-go, to measure beside the distribution's.",
)
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(file: Path | None, **options: Any) -> None:
    """Compare Kairos's VPN with other VPNs."""
    if options["loss"]:
        options["profile"] = "wire"
    if not trials.ROUND_TRIPS.isdisjoint(options["tests"]) and "bare" not in options["peers"]:
        options["peers"] = ("bare", *options["peers"])  # the baseline for round-trip times
    plan = Options(**options)
    show(report(run_to_the_end(race(plan)), plan), file)


def show(document: dict[str, Any], file: Path | None) -> None:
    """Print the table and the checked targets, and write the JSON."""
    if file is not None:
        file.write_text(json.dumps(document, indent=2))
    medians = {figures.OURS: document["ours"], **document["peers"]}
    click.echo(figures.table(medians, document["ratio"], document["cpu"]))
    click.echo(f"\nTCP: {document['command']['congestion']}; UDP sockets: {document['command']['window'] or 'default'}")
    click.echo()
    for verdict in document["bounds"]:
        click.echo(figures.told(verdict))


if __name__ == "__main__":
    main()
