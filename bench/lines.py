"""Copies a volume to another site over slow lines, beside plain restic: `./run bench lines [CASE]...`.

Each case has two homes with the same kind of line, and two offices with fibre. From one home, `kairos volume backup`
sends a volume of random files to a node in its office. Then, from the other, `restic backup` sends as much
to an S3 server in its office. Both times include the creation of the repository.
The volume has what the line carries in `--seconds`. TCP uses CUBIC, as on most distributions.

The agents' streams use UDP through both routers. In the cases with `tcp`, the routers forward all ports, as with UPnP.
In those with `shared`, an endless TCP upload competes for the line, and the volume has a tenth of the size.

PING is the median time that the copy adds to a ping from the home's router to a public machine, in milliseconds.
"""

from __future__ import annotations

import asyncio
import re
import statistics
import sys
import time
from collections.abc import Awaitable
from dataclasses import dataclass

import click
from volumes import HOME, write_files

from kairos_app.cli.output import format_columns
from kairos_testing.agents import CONFIG, Agent, Network, fork_server, install_engine
from kairos_testing.fleets import KEY_FILE, LabFleet
from kairos_testing.lab import ForkServer, Lab, Machine
from kairos_testing.lab.internet import Internet, Site
from kairos_testing.lab.lines import DSL, FIBRE, MOBILE, SATELLITE, Line
from kairos_testing.lab.site import Router
from kairos_testing.seaweedfs import BUCKET, SeaweedFS, credentials
from kairos_testing.volumes import add_fake_volume, fetch_restic

FILE_SIZE = 1_000_000
VOLUME = f"{HOME}/data"
TIMEOUT = 1800
HEADINGS = ("CASE", "MB", "KAIROS MBIT/S", "RESTIC MBIT/S", "RATIO", "IDLE PING", "KAIROS PING", "RESTIC PING")

DISCARD = """
import socketserver
class Discard(socketserver.BaseRequestHandler):
    def handle(self):
        while self.request.recv(65536):
            pass
socketserver.ThreadingTCPServer(("", 9), Discard).serve_forever()
"""

UPLOAD = """
import socket, sys
connection = socket.create_connection((sys.argv[1], 9))
while True:
    connection.sendall(bytes(65536))
"""


@dataclass(frozen=True)
class Case:
    line: Line
    router: Router = Router.USUAL
    is_shared: bool = False


CASES = {
    "dsl": Case(DSL),
    "4g": Case(MOBILE),
    "satellite": Case(SATELLITE),
    "dsl-tcp": Case(DSL, Router.ONE_TO_ONE),
    "dsl-shared": Case(DSL, is_shared=True),
    "dsl-tcp-shared": Case(DSL, Router.ONE_TO_ONE, is_shared=True),
}


@dataclass(frozen=True)
class Result:
    seconds: float
    ping: float  # the median, in milliseconds


async def add_machine(site: Site, name: str) -> Machine:
    machine = await site.add(name)
    await machine.run("sh", "-ec", "ip route change $(ip route show default) congctl cubic")
    return machine


async def measure(work: Awaitable[object], site: Site, web: Machine) -> Result:
    ping = await site.router.start("ping", "-ni0.2", web.ipv4, log=f"ping-{time.monotonic_ns()}")
    began = time.monotonic()
    await work
    seconds = time.monotonic() - began
    await ping.kill()
    times = re.findall(r"time=([\d.]+)", ping.last_lines(100_000))
    return Result(seconds, statistics.median(map(float, times)))


async def start_cluster(lab: Lab, home: Site, office: Site, files: int) -> LabFleet:
    """Start a master with the volume and a laptop at home, and a worker in the office."""
    network = Network.new(1, operator=True)
    volumes = {"restic": str(fetch_restic()), "enable": False}
    nodes = []
    for site, name, role in ((home, "home", "master"), (office, "office", "worker")):
        agent = Agent(await add_machine(site, name))
        agent.configure(network.cloud_config(disable_dht=False, role=role, site=name, volumes=volumes))
        await agent.start()
        nodes.append(agent)
    laptop = Agent(await home.add("laptop"))
    laptop.configure(network.cloud_config(disable_dht=False, site="home"))
    laptop.machine.path(KEY_FILE).write_text(network.operator_key)
    laptop.process = await laptop.machine.start("kairos", "bridge", "--config", CONFIG)
    fleet = LabFleet(lab, laptop, network)
    fleet.nodes += nodes
    await fleet.wait_until_ready()

    master = nodes[0].machine
    await asyncio.to_thread(write_files, master.path(VOLUME), list(range(files)), FILE_SIZE)
    master.path(f"{HOME}/empty").mkdir()
    for name in ("data", "empty"):
        await add_fake_volume(master, name, "home", f"{HOME}/{name}")
    await fleet.kairos("volume", "backup", "empty")  # the first backup loads the plugin's code on all machines
    return fleet


async def prepare_restic(machine: Machine, office: Site, files: int) -> tuple[str, ...]:
    """Create the volume, and start S3 in the office. Return the command that makes the first backup."""
    provider = await office.add("provider")
    endpoint = (await SeaweedFS.start(provider)).endpoint.replace(provider.ipv4, office.router.ipv4)
    key, secret = credentials()
    restic = (
        *("env", f"AWS_ACCESS_KEY_ID={key}", f"AWS_SECRET_ACCESS_KEY={secret}", "RESTIC_PASSWORD=plain"),
        *(str(fetch_restic()), "--quiet", "--repo", f"s3:{endpoint}/{BUCKET}/plain", "--cache-dir", f"{HOME}/cache"),
    )
    await asyncio.to_thread(write_files, machine.path(VOLUME), list(range(files)), FILE_SIZE)
    return ("sh", "-ec", f'"$@" init; "$@" backup {VOLUME}', "-", *restic)


async def run_case(case: Case, files: int, forks: ForkServer) -> tuple[Result, Result, Result]:
    """Return the results of the idle line, of Kairos and of restic."""
    async with Lab(forks=forks) as lab:
        install_engine(lab)
        internet = await Internet.start(lab)
        web = await internet.add_public("web")
        await web.start(sys.executable, "-c", DISCARD, log="discard")
        plain_home = await internet.add_site(line=case.line)
        plain = await add_machine(plain_home, "plain")
        restic = await prepare_restic(plain, await internet.add_site(Router.ONE_TO_ONE, line=FIBRE), files)
        home = await internet.add_site(case.router, line=case.line)
        office = await internet.add_site(case.router, lan="192.168.2", line=FIBRE)
        fleet = await start_cluster(lab, home, office, files)

        idle = await measure(asyncio.sleep(5), home, web)
        if case.is_shared:
            await fleet.nodes[0].machine.start(sys.executable, "-c", UPLOAD, web.ipv4, log="upload")
        ours = await measure(fleet.kairos("volume", "backup", "data"), home, web)
        if office.modem.received < files * FILE_SIZE:
            raise click.ClickException("the backup has ended before the office had the volume")
        # One after the other: Kairos runs restic at a low priority, so plain restic would take its CPU.
        if case.is_shared:
            await plain.start(sys.executable, "-c", UPLOAD, web.ipv4, log="upload")
        theirs = await measure(plain.run(*restic, timeout=TIMEOUT), plain_home, web)
        return idle, ours, theirs


def row(name: str, seconds: int, forks: ForkServer) -> tuple[str, ...]:
    case = CASES[name]
    size = case.line.up * 1e6 / 8 * seconds
    files = round(size / FILE_SIZE / (10 if case.is_shared else 1))
    idle, ours, theirs = asyncio.run(run_case(case, files, forks))
    speeds = (f"{files * FILE_SIZE * 8 / 1e6 / each.seconds:.2f}" for each in (ours, theirs))
    pings = (f"{each.ping - idle.ping:+.0f}" for each in (ours, theirs))
    return name, str(files), *speeds, f"{theirs.seconds / ours.seconds:.2f}", f"{idle.ping:.0f}", *pings


@click.command(help=__doc__)
@click.argument("cases", nargs=-1, type=click.Choice(list(CASES)))
@click.option("--seconds", type=click.IntRange(10, 600), default=160, show_default=True, help="Sets the volume's size.")
def main(cases: tuple[str, ...], seconds: int) -> None:
    rows = []
    with fork_server() as forks:
        for name in cases or CASES:
            rows.append(row(name, seconds, forks))
            click.echo("  ".join(rows[-1]), err=True)
    print(format_columns(HEADINGS, rows))


if __name__ == "__main__":
    main()
