"""Measures backups of a real cluster: `./run bench backup [--engine kubeadm|k3s] [--size MB]...`.

A master, two workers and a laptop form the demo's cluster. ConfigMaps fill the datastore; their text compresses to
about half. For each size, the master takes backups and copies them to both workers, while the laptop keeps reading and
writing one ConfigMap. The latencies during the backups are compared with those in the pauses between them.

Then `backup_files` measures up to 2 GB without the cluster, whose etcd accepts no more than that.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import socket
import statistics
import struct
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import backup_files
import click
from kairos_fleet.client.backups import BackupClient

from kairos_app.api.agent_address import Endpoint
from kairos_app.api.client import ApiClient
from kairos_app.cli.output import format_columns
from kairos_core import KairosError
from kairos_testing.agents import SOCKET, Network
from kairos_testing.demo import DemoOptions, DemoResult, run_demo
from kairos_testing.demo.engines import choose_engine
from kairos_testing.demo.laptop import KUBECONFIG, LAPTOP
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Machine

TIMEOUT = 300.0
PAUSE = 4.0
ROUNDS = 3
OBJECT_SIZE = 250_000
SCRIPT = os.path.abspath(__file__)
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
LATENCIES = "/run/tmp/latencies"
HEADINGS = ("DATA", "TIME", "FILE", "SENT", "AGENT", "+PEAK", "CHILD", "HOLDER +PEAK", "API MEDIAN", "API P95")

Span = tuple[float, float]


def request(connection: HTTPConnection, method: str, path: str, body: object = None) -> None:
    """Send one request through `kubectl proxy`."""
    connection.request(method, path, json.dumps(body).encode() if body else None, {"Content-Type": "application/json"})
    response = connection.getresponse()
    text = response.read()
    if response.status >= 300:
        raise click.ClickException(f"{method} {path}: {response.status} {text[:200]!r}")


def fill(first: int, last: int) -> None:
    """Create the ConfigMaps with these numbers. Runs on the laptop."""
    connection = HTTPConnection("127.0.0.1", 8001)
    for number in range(first, last):
        data = {"text": os.urandom(OBJECT_SIZE // 2).hex()}
        request(connection, "POST", CONFIG_MAPS, {"metadata": {"name": f"fill-{number}"}, "data": data})


def probe() -> None:
    """Write and read a ConfigMap until killed, and log the start and duration of each pair. Runs on the laptop."""
    connection = HTTPConnection("127.0.0.1", 8001)
    metadata = {"name": "probe"}
    request(connection, "POST", CONFIG_MAPS, {"metadata": metadata})
    with open(LATENCIES, "w", buffering=1) as log:
        while True:
            began = time.monotonic()
            request(connection, "PUT", f"{CONFIG_MAPS}/probe", {"metadata": metadata, "data": {"at": str(began)}})
            request(connection, "GET", f"{CONFIG_MAPS}/probe")
            print(began, time.monotonic() - began, file=log)
            time.sleep(0.02)


class Meter:
    """Samples the resident memory of an agent, and of its child process that encrypts a backup."""

    def __init__(self, machine: Machine) -> None:
        self.api = f"unix://{machine.path(SOCKET)}"
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(machine.path(SOCKET)))
            self._pid = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
        self.sent_before = self.sent()
        self.before = self.peak = resident(self._pid)
        self.child_peak = 0

    def sent(self) -> float:
        """Return the bytes that the agent has sent to peers."""
        with closing(Endpoint.parse(self.api).connection(TIMEOUT)) as connection:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        return float(re.findall(r'kairos_transport_bytes_total\{direction="sent"\} (\S+)', text)[0])

    async def run(self) -> None:
        while True:
            self.peak = max(self.peak, resident(self._pid))
            self.child_peak = max([self.child_peak, *map(resident, self._children())])
            await asyncio.sleep(0.1)

    def _children(self) -> set[int]:
        found = set()
        for file in Path(f"/proc/{self._pid}/task").glob("*/children"):
            with suppress(OSError):
                children = map(int, file.read_text().split())
                found |= {pid for pid in children if b"kairos_fleet" in Path(f"/proc/{pid}/cmdline").read_bytes()}
        return found


def resident(pid: int) -> int:
    """Return the resident memory of a process in bytes; 0 if it has exited."""
    with suppress(OSError):
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return 0


def latencies(laptop: Machine, spans: list[Span]) -> tuple[float, float]:
    """Return the median and the 95th percentile, in milliseconds, of the requests that began in these periods."""
    rows = [tuple(map(float, line.split())) for line in laptop.path(LATENCIES).read_text().splitlines()]
    times = [1000 * took for began, took in rows if any(start <= began < end for start, end in spans)]
    return statistics.median(times), statistics.quantiles(times, n=20, method="inclusive")[-1]


async def measure(master: Machine, worker: Machine, laptop: Machine) -> list[str]:
    """Take several backups, and return their measurements as one row of the result table."""
    ours = Meter(master)
    theirs = Meter(worker)
    sampling = [asyncio.create_task(meter.run()) for meter in (ours, theirs)]
    backups = BackupClient(ApiClient(ours.api))
    pauses = []
    busy = []
    for _ in range(ROUNDS):
        began = time.monotonic()
        await asyncio.sleep(PAUSE)
        pauses.append((began + 1, time.monotonic()))
        listed = await asyncio.to_thread(backups.create)
        busy.append((pauses[-1][1], time.monotonic()))
        if len(listed.copies) != 3:
            raise LabError(f"the backup should have 3 copies, but is stored only on {', '.join(listed.names)}")
    for task in sampling:
        task.cancel()
    sizes = (listed.record.blob.size, (ours.sent() - ours.sent_before) / ROUNDS, ours.before, ours.peak - ours.before)
    return [
        f"{statistics.median(end - start for start, end in busy):.1f} s",
        *(f"{size / 1e6:.1f} MB" for size in (*sizes, ours.child_peak, theirs.peak - theirs.before)),
        *(
            f"{usual:.1f} -> {during:.1f} ms (x{during / usual:.2f})"
            for usual, during in zip(latencies(laptop, pauses), latencies(laptop, busy), strict=True)
        ),
    ]


async def run(lab: Lab, result: DemoResult, sizes: tuple[int, ...]) -> None:
    """Fill the datastore to each size in turn, and print the table."""
    machines = {machine.name: machine for machine in lab.machines}
    master, worker, _ = (machines[node.name] for node in sorted(result.nodes, key=lambda node: node.role == "worker"))
    laptop = machines[LAPTOP]
    script = (sys.executable, SCRIPT)
    filled = 0
    await laptop.start("kubectl", "proxy", env={"KUBECONFIG": KUBECONFIG})
    await eventually(lambda: laptop.run("bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/8001"), TIMEOUT)
    await laptop.start(*script, "probe", log="probe")
    backups = BackupClient(ApiClient(f"unix://{master.path(SOCKET)}"))
    async with asyncio.timeout(TIMEOUT):
        while not any(len(each.copies) == 3 for each in await asyncio.to_thread(backups.listing)):  # noqa: ASYNC110
            await asyncio.sleep(1)  # the first scheduled backup must not disturb the measurement
    for size in sorted(sizes):
        first = filled
        filled = size * 1_000_000 // OBJECT_SIZE
        await laptop.run(*script, "fill", str(first), str(filled), timeout=TIMEOUT)
        row = [f"{size} MB", *await measure(master, worker, laptop)]
        click.echo(f"{format_columns(HEADINGS, [row])}\n")  # filling is slow, so each result is shown immediately
    click.echo(
        "TIME includes making both copies. AGENT is the resident memory of the master's agent, followed by its "
        "growth. CHILD is the resident memory of the process that encrypts the backup."
    )


@click.command()
@click.option("--engine", default="kubeadm", show_default=True, type=click.Choice(["kubeadm", "k3s"]))
@click.option("--size", "sizes", multiple=True, default=(20, 200), show_default=True, help="Megabytes of data.")
def main(engine: str, sizes: tuple[int, ...]) -> None:
    """Measure the time, memory and bytes of a backup, and the API's latency while it runs."""
    try:
        options = DemoOptions(
            Network.new(3), 3, TIMEOUT, engine=choose_engine(engine, 1, 2, lambda *_: None, click.echo)
        )
        asyncio.run(run_demo(options, lambda _: None, lambda lab, result: run(lab, result, sizes)))
    except KairosError as error:
        raise click.ClickException(str(error)) from None
    backup_files.report(backup_files.SIZES)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["probe"]:
            probe()
        case ["fill", first, last]:
            fill(int(first), int(last))
        case _:
            main()
