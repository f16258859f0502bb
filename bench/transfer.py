"""Measures how a rollout sends a file to ten nodes at two sites: `./run bench transfer [--link LAN/WAN]...`.

The office has a laptop with a bridge, and five nodes. The shop has five nodes behind a NAT router, which connect to the
office over TCP. All are real agents with a fake k3s. The laptop starts a rollout whose only step is `Rollouts.fetch`.
The time runs from the start of the upload to the laptop's bridge, until each node has verified and synced the file.

The baseline is ten simultaneous plain TCP copies from the laptop to the same nodes, with `sendfile` and without
encryption, hashing or `fsync`. Its time starts when all ten are connected.

Token buckets (tc-tbf) limit what each machine sends (LAN), and each direction between the sites (WAN), in Mbit/s.
0 means no limit: then the CPUs, which all machines share, are the limit. There is no added delay or loss.
The router's counters give the bytes between the sites: both directions, with headers and gossip.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import socket
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import click
from kairos_fleet.client.backups import BackupClient
from kairos_fleet.client.rollouts import Proposal, RolloutClient, order_for
from kairos_fleet.rollout import kinds
from kairos_fleet.rollout.kinds import Action
from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.planning import plan_batches
from kairos_fleet.rollout.rules import Need

from kairos_app.api.client import ApiClient
from kairos_app.cli import main as kairos
from kairos_app.cli.output import format_columns
from kairos_core import KairosError, PeerId
from kairos_sdk.blobs.store import Blob
from kairos_testing.agents import CONFIG, SOCKET, Agent, Network, install_engine, until
from kairos_testing.lab import Lab, LabError, Machine
from kairos_testing.lab.site import add_neighbour, add_site

if TYPE_CHECKING:
    from kairos_fleet.fleet import Fleet

SIZE = 70_000_000
PER_SITE = 5
TIMEOUT = 200.0
PORT = 5201
SCRIPT = (sys.executable, os.path.abspath(__file__))
FILE = "/var/lib/kairos/original"
COPY = "/var/lib/kairos/copy"
KIND = "restart"
HEADINGS = ("LAN/WAN", "TCP", "ROLLOUT", "OF IT UPLOAD", "RATIO", "HIGHEST", "COPIES: TCP", "ROLLOUT, HIGHEST")


class Fetch(Action):
    """A rollout action that only downloads the rollout's file, in the same way as an upgrade."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet

    async def prepare(self, order: Order) -> Need:
        await self._fleet.rollouts.fetch(order, Blob(order.target["digest"], SIZE))
        return Need.NOTHING

    async def apply(self, order: Order) -> None:
        raise AssertionError("apply() was called, but this rollout must only download a file")

    revert = apply


def send_copies(count: int) -> None:
    """Send the file to all receivers at the same time, and print the seconds that this took. Runs on the laptop."""

    def send(connection: socket.socket) -> None:
        with connection, open(FILE, "rb") as file:
            connection.sendfile(file)
            connection.shutdown(socket.SHUT_WR)
            assert int(connection.recv(20)) == os.path.getsize(FILE)

    with socket.create_server(("", PORT)) as server, ThreadPoolExecutor(count) as pool:
        connections = [server.accept()[0] for _ in range(count)]
        began = time.monotonic()
        list(pool.map(send, connections))
        print(time.monotonic() - began)


RECEIVE = f"""
import socket, sys, time
while (connection := socket.socket()).connect_ex((sys.argv[1], {PORT})):
    time.sleep(0.1)
with open({COPY!r}, "wb") as file:
    size = sum(map(file.write, iter(lambda: connection.recv(1 << 20), b"")))
connection.sendall(b"%d" % size)
"""


@dataclass(frozen=True)
class Sites:
    """The machines of the benchmark."""

    laptop: Machine
    router: Machine
    nodes: list[Machine]

    @classmethod
    async def create(cls, lab: Lab, per_site: int) -> Sites:
        """Add the machines. The office's nodes come first."""
        install_engine(lab)
        laptop = await lab.add("laptop")
        office = [await lab.add(f"office-{n}") for n in range(per_site)]
        shop = [await add_site(lab, "shop")]
        router = lab.machines[-1]
        shop += [await add_neighbour(lab, "shop", f"shop-{n}", n + 2) for n in range(1, per_site)]
        return cls(laptop, router, [*office, *shop])

    def configure(self, network: Network) -> list[Agent]:
        """Return the agents, not yet started. The laptop's comes first."""
        agents = [Agent(each) for each in (self.laptop, *self.nodes)]
        peers = [f"{self.nodes[0].ipv4}:7373"]
        for agent in agents:
            site = "shop" if agent.name.startswith("shop") else "office"
            agent.configure(network.cloud_config(site=site, peers=peers, backup={"enable": False}))
        return agents

    async def limit(self, lan: int, wan: int) -> None:
        """Set the speeds of the links, in Mbit/s."""
        links = [(machine, "eth0", lan) for machine in (self.laptop, *self.nodes)]
        for machine, device, rate in (*links, (self.router, "eth0", wan), (self.router, "inside", wan)):
            await machine.run("tc", "qdisc", "delete", "dev", device, "root", check=False)
            if rate:
                await machine.run(
                    *f"tc qdisc add dev {device} root tbf rate {rate}mbit burst 512k latency 50ms".split()
                )

    async def crossed(self) -> float:
        """Return the total traffic between the two sites, as a multiple of the size of the laptop's file."""
        [link] = json.loads((await self.router.run("ip", "-json", "-statistics", "link", "show", "eth0")).stdout)
        total = link["stats64"]["rx"]["bytes"] + link["stats64"]["tx"]["bytes"]
        return float(total / self.laptop.path(FILE).stat().st_size)

    async def copy_with_tcp(self) -> float:
        """Return the seconds of plain TCP copies to all nodes."""
        receive = (sys.executable, "-S", "-c", RECEIVE, self.laptop.ipv4)
        receivers = (node.run(*receive, timeout=TIMEOUT) for node in self.nodes)
        sender = self.laptop.run(*SCRIPT, "send", str(len(self.nodes)), timeout=TIMEOUT)
        sent, *_ = await asyncio.gather(sender, *receivers)
        for node in self.nodes:
            node.path(COPY).unlink()
        return float(sent.stdout)

    def roll_out(self, blob: Blob) -> tuple[float, float]:
        """Send the file with a rollout. Return the total seconds, and the seconds that the upload took."""
        api = ApiClient(f"unix://{self.laptop.path(SOCKET)}")
        times = []

        def upload() -> PeerId:
            times.append(time.monotonic())
            source = BackupClient(api).upload(self.laptop.path(FILE), blob)
            times.append(time.monotonic())
            return source

        client = RolloutClient(api)
        target = {"digest": blob.digest}
        proposal = Proposal(kind=KIND, title="Fetch a file", machines=client.machines(), target=target)
        # `start` would return only at its next poll after the transfer.
        batches = plan_batches(proposal.machines, canary=False, size=2 * PER_SITE)
        client.sign(order_for(proposal, batches, str(upload())))
        while len(files := self._stored(blob)) < len(self.nodes):
            if time.monotonic() > times[0] + TIMEOUT:
                raise LabError(f"the file has not reached all nodes: {client.summaries()}")
            time.sleep(0.1)
        seconds = time.monotonic() - times[0]
        client.watch(client.orders()[KIND])
        for file in files:
            file.unlink()
        return seconds, times[1] - times[0]

    def _stored(self, blob: Blob) -> list[Path]:
        directories = (machine.path("/var/lib/kairos/fleet") for machine in self.nodes)
        return [file for directory in directories for file in directory.glob(f"*/blobs/{blob.digest}")]


async def start(lab: Lab) -> Sites:
    """Start the machines and their agents, and wait until all agents are ready to take part in a rollout."""
    sites = await Sites.create(lab, PER_SITE)
    network = Network.new(2 * PER_SITE, operator=True)
    laptop = sites.laptop
    agents = sites.configure(network)
    for agent in agents:
        command = "bridge" if agent.machine is laptop else "start"
        agent.process = await agent.machine.start(*SCRIPT, "kairos", command, "--config", CONFIG, log="kairos")
    (key := lab.directory / "operator.key").write_text(network.operator_key)
    os.environ["KAIROS_OPERATOR_KEY"] = str(key)
    await until(agents[1:], lambda seen: all(each["me"]["engine"] == "ready" for each in seen), TIMEOUT, "a cluster")
    api = ApiClient(f"unix://{laptop.path(SOCKET)}")
    async with asyncio.timeout(TIMEOUT):
        while sum(bool(each.accepts) for each in RolloutClient(api).machines()) < 2 * PER_SITE:  # noqa: ASYNC110
            await asyncio.sleep(1)
    return sites


async def measure(sites: Sites, link: str, rounds: int) -> list[str]:
    """Alternate between plain TCP and a rollout, each time with a new file. Return a row of the table."""
    await sites.limit(*map(int, link.split("/")))
    results = []
    for _ in range(rounds):
        sites.laptop.path(FILE).write_bytes(data := os.urandom(SIZE))
        before = await sites.crossed()
        plain = await sites.copy_with_tcp()
        between = await sites.crossed()
        ours, upload = await asyncio.to_thread(sites.roll_out, Blob(hashlib.sha256(data).hexdigest(), SIZE))
        results.append((plain, ours, upload, ours / plain, between - before, await sites.crossed() - between))
        click.echo(f"{link}: " + " ".join(f"{each:.2f}" for each in results[-1]), err=True)
    plain, ours, upload, ratio, copies, _ = map(statistics.median, zip(*results, strict=True))
    highest = [max(column) for column in zip(*results, strict=True)]
    times = (f"{each:.1f} s" for each in (plain, ours, upload))
    return [link, *times, *(f"{each:.2f}" for each in (ratio, highest[3], copies, highest[5]))]


async def run(links: tuple[str, ...], rounds: int) -> None:
    async with Lab() as lab:
        sites = await start(lab)
        click.echo(format_columns(HEADINGS, [await measure(sites, link, rounds) for link in links]))


@click.command()
@click.option("--link", "links", multiple=True, default=("1000/100", "1000/1000", "0/0"), show_default=True)
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1))
def main(links: tuple[str, ...], rounds: int) -> None:
    """Compare a rollout's file transfer with plain TCP. The aims are a ratio of 2, and 1.2 copies between the sites."""
    try:
        asyncio.run(run(links, rounds))
    except KairosError as error:
        raise click.ClickException(str(error)) from None


if __name__ == "__main__":
    match sys.argv[1:2]:
        case ["send"]:
            send_copies(int(sys.argv[2]))
        case ["kairos"]:
            kinds.ACTIONS[KIND] = "__main__:Fetch"
            del sys.argv[1]
            kairos()
        case _:
            main()
