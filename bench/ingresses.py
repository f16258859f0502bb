"""Measures what a change among many Ingresses costs a master: `./run bench ingresses [OPTIONS]`.

One machine runs upstream Kubernetes, with HTTPS enabled. It gets 20 Ingresses, each with a Service, and later COUNT.
At both sizes, one Ingress at a time gets another host. That needs a new certificate, and changes the ledger.

The API server counts the requests for Ingresses, Secrets and ConfigMaps, of all its clients. Meanwhile, the agent's
API is asked for a constant answer, over one connection. The slowest answer shows how long the agent's event loop was
blocked at most. CPU time is measured in another round, without those questions.
"""

from __future__ import annotations

import asyncio
import re
import sys
import time
from collections.abc import Awaitable
from pathlib import Path

import click
from workloads import ADMIN, Master, start

from kairos_app.cli.output import format_columns
from kairos_core.kubernetes import api_requests
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.agents import SOCKET, Network
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError

KIND = "networking.k8s.io/v1/Ingress"
KEY = "/etc/kairos/operator.key"

FEW = 20
"""Ingresses of the small cluster, and changes in each round."""

PAUSE = 2.0
"""Seconds between two changes, so that the master cannot handle them together."""

PROBE_PAUSE = 0.005
"""Seconds between an answer and the next question. A block of the event loop may look shorter by this much."""

_REQUESTS = r'^apiserver_request_total{.*resource="(?:ingresses|secrets|configmaps)".*verb="(?!WATCH)\w+".*} (\S+)'


async def create(api: KubernetesClient, numbers: range) -> None:
    [node] = await api.list("Node")
    status = {"loadBalancer": {"ingress": [{"ip": node["status"]["addresses"][0]["address"]}]}}
    for name in (f"app-{number}" for number in numbers):
        spec = {"selector": {"app": name}, "ports": [{"port": 80}], "clusterIP": "None"}
        await api.create({"kind": "Service", "metadata": {"namespace": "default", "name": name}, "spec": spec})
        await api.create(ingress_object(name, f"{name}.kairos"))
        await api.patch_status(KIND, "default", name, status)  # as an ingress controller does


async def rename(api: KubernetesClient) -> None:
    for name in (f"app-{number}" for number in range(FEW)):
        spec = ingress_object(name, f"{name}-{time.time_ns()}.kairos")["spec"]
        await api.patch(KIND, "default", name, {"spec": spec})
        await asyncio.sleep(PAUSE)


async def inside(master: Master, *arguments: str) -> None:
    await master.agent.machine.run(sys.executable, __file__, *arguments, timeout=3600)


async def grow(master: Master, before: int, count: int) -> None:
    """Add Ingresses, and wait until Kairos has its own Ingress for each."""

    async def check() -> None:
        names = await master.kubectl.run("get", "ingresses", "--output=name", timeout=120)
        if len(names.split()) < 2 * count:
            await asyncio.sleep(10)
            raise LabError(f"only {len(names.split()) - count} of {count} Ingresses have a certificate")

    await inside(master, "--inside=create", f"--first={before}", f"--count={count}")
    await eventually(check, 1200)
    await asyncio.sleep(10)


async def requests_of(master: Master) -> float:
    return sum(map(float, re.findall(_REQUESTS, await master.kubectl.run("get", "--raw=/metrics"), re.MULTILINE)))


async def slowest_answer(master: Master, work: Awaitable[None]) -> float:
    """Return the seconds that the slowest answer of the agent takes during some work."""
    task = asyncio.ensure_future(work)
    slowest = 0.0
    reader, writer = await asyncio.open_unix_connection(master.agent.machine.path(SOCKET))
    while not task.done():
        began = time.monotonic()
        writer.write(b"GET /api/v1/https HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert b" 200 " in await reader.readuntil(b"}")
        slowest = max(slowest, time.monotonic() - began)
        await asyncio.sleep(PROBE_PAUSE)
    writer.close()
    await task
    return slowest


async def cost_of_changes(master: Master) -> tuple[str, str, str]:
    idle_time, idle_cpu, _ = await master.cost_of(lambda: asyncio.sleep(20))
    before = await requests_of(master)
    seconds, cpu, _ = await master.cost_of(lambda: inside(master, "--inside=rename"))
    requests = (await requests_of(master) - before - FEW) / FEW  # without the changes themselves
    each = (cpu - seconds * idle_cpu / idle_time) / FEW
    slowest = await slowest_answer(master, inside(master, "--inside=rename"))
    return f"{requests:.1f}", f"{1000 * each:.0f} ms", f"{1000 * slowest:.0f} ms"


async def measure(count: int) -> None:
    network = Network.new(1, operator=True)
    async with Lab(containers=True) as lab:
        master = await start(lab, network)
        machine = master.agent.machine
        machine.path(KEY).write_text(network.operator_key or "")
        await machine.run("kairos", "https", "enable", env={"KAIROS_OPERATOR_KEY": KEY}, timeout=120)
        rows = []
        for before, size in ((0, FEW), (FEW, count)):
            await grow(master, before, size)
            rows.append((str(size), *await cost_of_changes(master), f"{master.memory():.0f} MB"))
        print(format_columns(("INGRESSES", "REQUESTS FOR A CHANGE", "CPU", "SLOWEST ANSWER", "MEMORY"), rows))


@click.command(help=__doc__)
@click.option("--count", default=2000, type=click.IntRange(FEW), help="Ingresses of the large cluster.")
@click.option("--inside", "step", type=click.Choice(["create", "rename"]), hidden=True)
@click.option("--first", default=0, hidden=True)
def main(count: int, step: str | None, first: int) -> None:
    if step is None:
        asyncio.run(measure(count))
        return
    api_requests.HEALTH_TIMEOUT = 120.0  # thousands of new objects keep two cores busy
    api = KubernetesClient(Path(ADMIN).read_text(), "bench")
    asyncio.run(create(api, range(first, count)) if step == "create" else rename(api))


if __name__ == "__main__":
    main()
