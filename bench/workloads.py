"""Measures what a change among many volumes costs a master: `./run bench workloads [OPTIONS]`.

One machine runs upstream Kubernetes. It gets COUNT bound claims, each with a Deployment that is scaled to zero. Backups
are off. Then one object at a time is changed, every half second, in a field that the master must pass on to the nodes.

Lists are counted by the API server, for all of its clients. CPU time is that of the whole agent, which is also the node
of the changed volumes. A node asks for all of its OWN volumes after a change of one; the others belong to a machine
that is absent. The default idle time is longer than a watch, so it shows whether the end of a watch causes a list.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.output import format_columns
from kairos_core.kubernetes import api_requests
from kairos_sdk.kubernetes.client import WATCH_SECONDS, KubernetesClient
from kairos_testing.agents import SOCKET, Agent, Network, until
from kairos_testing.kubernetes import Kubectl, fetch_kubernetes
from kairos_testing.lab import Lab
from kairos_testing.volumes import application, claim_object, volume_object

NODE = "node-1"
ADMIN = "/etc/kubernetes/admin.conf"

CHANGES = 40
"""Changes of each kind."""

PAUSE = 0.5
"""Seconds between two changes, so that the master cannot handle them together."""

RESOURCES = ("persistentvolumes", "persistentvolumeclaims", "deployments", "statefulsets", "pods")


async def create(api: KubernetesClient, count: int, own: int, machine: str) -> None:
    async def create_some(numbers: range) -> None:
        for number in numbers:
            name = f"app-{number}"
            owner = machine if number < own else "absent"
            claim = await api.create(claim_object(name, volumeName=name, storageClassName=""))
            volume = volume_object(name, NODE, f"/srv/{name}", uid=claim["metadata"]["uid"])
            volume["metadata"]["annotations"] = {"kairos.io/machines": owner}  # as the provisioner sets it
            await api.create(volume)
            deployment = application(name, ["true"])
            await api.create(deployment | {"spec": deployment["spec"] | {"replicas": 0}})

    await asyncio.gather(*(create_some(range(first, count, 4)) for first in range(4)))


async def change(api: KubernetesClient, what: str) -> None:
    for name in (f"app-{number}" for number in range(CHANGES)):
        if what == "claim":
            fields: Any = {"metadata": {"annotations": {"kairos.io/backup": "live"}}}
            await api.patch("PersistentVolumeClaim", "default", name, fields)
        else:
            fields = application(name, ["true"])["spec"]["template"]
            fields["spec"]["containers"][0]["livenessProbe"] = {"exec": {"command": ["true"]}}
            await api.patch("apps/v1/Deployment", "default", name, {"spec": {"template": fields}})
        await asyncio.sleep(PAUSE)


class Master:
    def __init__(self, agent: Agent, pid: int) -> None:
        self.agent = agent
        self._process = Path(f"/proc/{pid}")
        self.kubectl = Kubectl(agent.machine, ADMIN)

    async def act(self, *arguments: str) -> None:
        """Run this file in the machine's network, where the API server is."""
        await self.agent.machine.run(sys.executable, __file__, *arguments, timeout=3600)

    async def volumes(self, **query: str) -> list[Any]:
        api = ApiClient(f"unix://{self.agent.machine.path(SOCKET)}")
        return list(json.loads(await asyncio.to_thread(api.text, "volumes", query=query))["volumes"])

    async def peer(self) -> str:
        [status] = await until([self.agent], all, 60, "the agent answers")
        return str(status["me"]["peer"])

    def cpu(self) -> float:
        fields = (self._process / "stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def memory(self) -> float:
        return int((self._process / "statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") / 1e6

    async def lists(self) -> int:
        metrics = await self.kubectl.run("get", "--raw=/metrics")
        pattern = rf'^apiserver_request_total{{.*resource="(?:{"|".join(RESOURCES)})".*verb="LIST".*}} (\S+)'
        return round(sum(map(float, re.findall(pattern, metrics, re.MULTILINE))))

    async def cost_of(self, work: Callable[[], Awaitable[object]]) -> tuple[float, float, int]:
        """Return the seconds that some work takes, the agent's CPU seconds, and the number of lists."""
        lists = await self.lists()
        cpu = self.cpu()
        began = time.monotonic()
        await work()
        return time.monotonic() - began, self.cpu() - cpu, await self.lists() - lists


async def start(lab: Lab, network: Network) -> Master:
    distribution = await asyncio.to_thread(fetch_kubernetes)
    agent = Agent(await lab.add(NODE))
    await distribution.install(agent.machine)
    settings = distribution.settings()
    alone = {"name": "leader-elect", "value": "false"}
    settings["cluster"]["scheduler"] = {"extraArgs": [alone]}
    settings["cluster"]["controllerManager"] = {"extraArgs": [alone, {"name": "kube-api-qps", "value": "100"}]}
    p2p: dict[str, Any] = {"role": "master", "plugins": {"engine": "kubeadm"}, "volumes": {"enable": False}}
    agent.configure(network.cloud_config(sections={"kubeadm": settings}, **p2p))
    await agent.start()
    await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", 400, "Kubernetes is ready")
    assert agent.process is not None
    return Master(agent, await agent.process.pid())


async def measure(count: int, own: int, idle: int) -> None:
    async with Lab(containers=True) as lab:
        master = await start(lab, Network.new(1, operator=True))
        empty = master.memory()
        await master.act("--inside=create", f"--count={count}", f"--own={own}", f"--machine={await master.peer()}")
        await master.kubectl.run(
            "wait", "pvc", f"app-{count - 1}", "--for=jsonpath={.status.phase}=Bound", "--timeout=600s", timeout=620
        )
        await asyncio.sleep(30)
        full = master.memory()
        idle_time, idle_cpu, idle_lists = await master.cost_of(lambda: asyncio.sleep(idle))
        rows = [(f"nothing for {idle_time:.0f} s", str(idle_lists), f"{100 * idle_cpu / idle_time:.1f} % of a core")]
        for what in ("claim", "workload"):
            seconds, cpu, lists = await master.cost_of(partial(master.act, f"--inside={what}"))
            each = (cpu - seconds * idle_cpu / idle_time) / CHANGES
            rows.append((f"{CHANGES} {what}s", str(lists), f"{1000 * each:.0f} ms for each, above idle"))
        seconds, _, lists = await master.cost_of(lambda: master.volumes(claim="default/app-0"))
        volumes = await master.volumes()
        seen = sum(each["mode"] == "live" and each["freeze_ms"] > 0 for each in volumes)
        print(format_columns(("CHANGE", "LISTS", "CPU"), rows))
        print(f"The master lists {len(volumes)} volumes, and has seen both changes of {seen}.")
        print(f"The agent has {empty:.0f} MB without volumes, and {full:.0f} MB with them.")
        print(f"The nodes for one claim's restore take {seconds:.2f} s.")


@click.command(help=__doc__)
@click.option("--count", default=2000, type=click.IntRange(CHANGES), help="Claims, and also Deployments.")
@click.option("--own", default=100, type=click.IntRange(CHANGES), help="Volumes on the master itself.")
@click.option("--idle", default=WATCH_SECONDS + 30, type=click.IntRange(1), help="Seconds without a change.")
@click.option("--inside", type=click.Choice(["create", "claim", "workload"]), hidden=True)
@click.option("--machine", default="", hidden=True)
def main(count: int, own: int, idle: int, inside: str | None, machine: str) -> None:
    if inside is None:
        asyncio.run(measure(count, own, idle))
        return
    api_requests.HEALTH_TIMEOUT = 120.0  # thousands of new objects keep two cores busy
    api = KubernetesClient(Path(ADMIN).read_text(), "bench")
    asyncio.run(create(api, count, own, machine) if inside == "create" else change(api, inside))


if __name__ == "__main__":
    main()
