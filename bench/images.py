"""Measures how a pushed image reaches six nodes at two sites: `./run bench images [--layers MB,MB,...]`.

The office has a laptop with a bridge, and three nodes. The shop has three nodes behind a NAT router. All are real
agents with a fake k3s. Each machine sends at most 1000 Mbit/s, and 100 Mbit/s pass between the sites.

The layers have random data, so compression gains nothing. The time runs from the start of `kairos image push`, until
each node has read all layers from its registry and checked their hashes. Nothing unpacks them. The baseline is six
simultaneous plain TCP copies of the archive, without encryption, hashing or `fsync`.

Then the last layer gets new data, and the image is pushed and read again. All counters include headers and gossip.
"""

from __future__ import annotations

import asyncio
import os
import statistics
import time
from collections.abc import Sequence

import click
from transfer import FILE, TIMEOUT, Sites

from kairos_app.cli.output import format_columns
from kairos_testing.agents import CONFIG, Network
from kairos_testing.fleets import KEY_FILE, LabFleet
from kairos_testing.images import oci_archive, pull
from kairos_testing.lab import Lab, LabError

PER_SITE = 3
LAN = 1000
WAN = 100
HEADINGS = ("TCP", "IMAGE", "OF IT PUSH", "RATIO", "COPIES: TCP", "IMAGE", "SENT AFTER THE CHANGE")
FORMATS = ("{:.1f} s", "{:.1f} s", "{:.1f} s", "{:.2f}", "{:.2f}", "{:.2f}", "{:.2f} MB")


async def start(lab: Lab) -> tuple[Sites, LabFleet]:
    sites = await Sites.create(lab, PER_SITE)
    network = Network.new(2 * PER_SITE, operator=True)
    laptop, *nodes = sites.configure(network)
    fleet = LabFleet(lab, laptop, network)
    fleet.nodes = nodes
    sites.laptop.path(KEY_FILE).write_text(network.operator_key)
    laptop.process = await sites.laptop.start("kairos", "bridge", "--config", CONFIG)
    await asyncio.gather(*(node.start() for node in nodes))
    await fleet.wait_until_ready(TIMEOUT)
    await sites.limit(LAN, WAN)
    return sites, fleet


def build(sites: Sites, name: str, layers: Sequence[bytes]) -> None:
    sites.laptop.path(FILE).write_bytes(oci_archive(name, [{"/data": each} for each in layers]))
    os.sync()


async def deliver(sites: Sites, fleet: LabFleet, name: str) -> tuple[float, float]:
    """Push the laptop's archive, and read it on all nodes. Return the total seconds, and those of the push."""
    began = time.monotonic()
    await fleet.kairos("image", "push", FILE)
    pushed = time.monotonic()
    await asyncio.gather(*(pull(node, name, TIMEOUT) for node in sites.nodes))
    return time.monotonic() - began, pushed - began


async def measure(sites: Sites, fleet: LabFleet, sizes: Sequence[int]) -> tuple[float, ...]:
    """Return the figures of one round, with a new image."""
    layers = list(map(os.urandom, sizes))
    counter = sites.laptop.path("/sys/class/net/eth0/statistics/tx_bytes")
    build(sites, "shop:1", layers)
    before = await sites.crossed()
    plain = await sites.copy_with_tcp()
    between = await sites.crossed()
    ours, push = await deliver(sites, fleet, "shop:1")
    copies = await sites.crossed() - between

    build(sites, "shop:2", [*layers[:-1], os.urandom(sizes[-1])])
    sent = int(counter.read_text())
    await deliver(sites, fleet, "shop:2")
    sent = int(counter.read_text()) - sent
    await fleet.kairos("image", "remove", "shop:1", "shop:2")
    return plain, ours, push, ours / plain, between - before, copies, sent / 1e6


def row(label: str, figures: Sequence[float]) -> list[str]:
    return [label, *map(str.format, FORMATS, figures, strict=False)]


async def run(sizes: Sequence[int], rounds: int) -> None:
    async with Lab() as lab:
        sites, fleet = await start(lab)
        results = [await measure(sites, fleet, sizes) for _ in range(rounds)]
    rows = [row(str(number), each) for number, each in enumerate(results, 1)]
    medians = [statistics.median(column) for column in zip(*results, strict=True)]
    click.echo(format_columns(("ROUND", *HEADINGS), [*rows, row("median", medians)]))


def parse_sizes(text: str) -> list[int]:
    return [int(each) * 1_000_000 for each in text.split(",")]


@click.command()
@click.option("--layers", default="75,125,99,1", show_default=True, type=parse_sizes, metavar="MB,MB,...")
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1))
def main(layers: list[int], rounds: int) -> None:
    """Compare a push with copying the archive. The aims: a ratio of 0.5, 1.2 copies, and 2 MB after the change."""
    try:
        asyncio.run(run(layers, rounds))
    except LabError as error:
        raise click.ClickException(str(error)) from None


if __name__ == "__main__":
    main()
