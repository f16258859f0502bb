"""Measures what the probes of many hosts cost an idle master: `./run bench probes [--hosts N]`. It takes 17 minutes.

Two clusters of three nodes run side by side, with real agents, the VPN and the fake k3s. On a worker of each, a small
server plays the ingress controller. One serves HTTP, and the other only HTTPS.

One host begins to answer 502 right after a round of probes, which is the worst moment. The run ends when a webhook has
received the message. Meanwhile, the CPU time of the master's agent and data plane is read every second. The seconds
between two rounds give the idle rate, and what the next round needs above that rate is the cost of the probes.
"""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import click
from arena.usage import cpu_seconds
from tunnels.program import run_to_the_end, tell

from kairos_app.cli.output import format_columns
from kairos_core.kubernetes.objects import kind_of, path_of
from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.k3s.authority import issue, new_authority
from kairos_testing.k3s.kubeconfig import Administrator
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.lab import Lab, LabError, Machine
from kairos_testing.webhook import Webhook

KEY = "/etc/kairos/operator.key"
BROKEN = "app-0.example.org"

TIMEOUT = 1200.0
"""Seconds within which the outage must be reported."""

SETTLE = 60
"""Seconds after the first round that do not count as idle, because the cluster is still new."""


class Sample(NamedTuple):
    time: float
    cpu: float
    requests: int


class Controller:
    """Counts the requests. `BROKEN` works only the first time."""

    def __init__(self, *, keeps_alive: bool) -> None:
        self._connection = b"keep-alive" if keeps_alive else b"close"
        self.requests = 0
        self.broken_since: float | None = None

    async def start(self, machine: Machine, scheme: str) -> asyncio.Server:
        context = None
        if scheme == "https":
            directory = machine.path("/run/tmp")
            issue(new_authority("ca"), "web", "bench", ["*.example.org"]).save(directory, "web")
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(directory / "web.crt", directory / "web.key")
        listener = await machine.call(lambda: socket.create_server(("", 443 if context else 80)))
        return await asyncio.start_server(self._serve, sock=listener, ssl=context)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, EOFError):
            while request := await reader.readuntil(b"\r\n\r\n"):
                status = 200
                if BROKEN.encode() in request:
                    status = 502 if self.broken_since else 200
                    self.broken_since = self.broken_since or time.monotonic()
                self.requests += 1
                writer.write(
                    b"HTTP/1.1 %d Status\r\nContent-Length: 0\r\nConnection: %s\r\n\r\n" % (status, self._connection)
                )
        writer.close()


def create_hosts(administrator: Administrator, count: int, address: str) -> None:
    metadata = {"name": "app", "labels": {"kubernetes.io/service-name": "app"}}
    service = {"kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 80}]}}
    endpoints = {"kind": "EndpointSlice", "metadata": metadata, "endpoints": [{"addresses": [address]}], "ports": [{}]}
    ingress = ingress_object("app", "") | {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}}
    [rule] = ingress["spec"]["rules"]
    ingress["spec"]["rules"] = [rule | {"host": f"app-{number}.example.org"} for number in range(count)]
    for item in (service, endpoints, ingress):
        status, text = administrator.ask("POST", path_of(kind_of(item), "default"), item)
        if status >= 300:
            raise LabError(text)


def processes_of(agent: int) -> list[Path]:
    """Return the agent and its data plane. The fake k3s is a child too, but does not count."""
    own = Path(f"/proc/{agent}")
    children = (Path("/proc", pid) for file in own.glob("task/*/children") for pid in file.read_text().split())
    [data_plane] = (each for each in children if "dataplane" in (each / "cmdline").read_text())
    return [own, data_plane]


async def measure(scheme: str, count: int, *, keeps_alive: bool) -> tuple[str, ...]:
    async with Lab(3) as lab:
        install_engine(lab)
        network = Network.new(3, operator=True)
        agents = await launch(lab.machines, network)
        seen = await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 600, "a cluster")
        (master, _), (worker, status), _ = sorted(
            zip(agents, seen, strict=True), key=lambda each: each[1]["me"]["role"]
        )
        assert master.process is not None
        processes = processes_of(await master.process.pid())
        webhook = await Webhook.start(await lab.add("outside"))
        master.machine.path(KEY).write_text(network.operator_key)
        add = ("kairos", "notify", "add", f"{webhook.url}/bench", "--format=json")
        await master.machine.run(*add, env={"KAIROS_OPERATOR_KEY": KEY}, timeout=300)
        administrator = Administrator.read(master.machine.path("/etc/rancher/k3s/k3s.yaml"))
        controller = Controller(keeps_alive=keeps_alive)
        samples: list[Sample] = []
        async with await controller.start(worker.machine, scheme), asyncio.timeout(TIMEOUT):
            await master.machine.call(lambda: create_hosts(administrator, count, status["me"]["address"]))
            tell(f"{scheme}: waiting for the second round")
            while len(samples) < 2 or samples[-2].requests < 2 * count:
                samples.append(Sample(time.monotonic(), cpu_seconds(processes), controller.requests))
                await asyncio.sleep(1)
            cost = cost_of(samples, count)
            tell(f"{scheme}: {', '.join(cost)}; waiting for the message")
            while BROKEN not in json.dumps(webhook.messages()):  # noqa: ASYNC110 - the webhook writes a file
                await asyncio.sleep(1)
        assert controller.broken_since is not None
        return scheme, *cost, f"{(time.monotonic() - controller.broken_since) / 60:.1f} min"


def cost_of(samples: list[Sample], count: int) -> tuple[str, ...]:
    """Return the interval of the rounds, the idle CPU time in one interval, that of one round, and their ratio."""
    first = next(each for each in samples if each.requests)
    between = [each for each in samples if each.requests == count]
    before = between[-2]
    after = samples[-1]
    rate = (before.cpu - between[SETTLE].cpu) / (before.time - between[SETTLE].time)
    interval = between[-1].time - first.time
    cost = after.cpu - before.cpu - rate * (after.time - before.time)
    return f"{interval:.0f} s", f"{rate * interval:.2f} s", f"{cost:.2f} s", f"{cost / (rate * interval):.3f}"


async def measure_both(count: int, *, keeps_alive: bool) -> list[tuple[str, ...]]:
    return await asyncio.gather(*(measure(scheme, count, keeps_alive=keeps_alive) for scheme in ("http", "https")))


@click.command(help=__doc__)
@click.option("--hosts", default=200, type=click.IntRange(1, 500), show_default=True, help="Hosts of each cluster.")
@click.option("--keep-alive/--no-keep-alive", default=True, help="Without it, each host needs its own connection.")
def main(hosts: int, keep_alive: bool) -> None:
    headers = ("SCHEME", "INTERVAL", "IDLE CPU", "CPU FOR PROBES", "RATIO", "REPORTED AFTER")
    click.echo(format_columns(headers, run_to_the_end(measure_both(hosts, keeps_alive=keep_alive))))


if __name__ == "__main__":
    main()
