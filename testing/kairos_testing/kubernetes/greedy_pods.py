"""Lets one pod leak all memory of a small worker, and another take all its CPU time, and records what else suffers.

async with small_worker(selected_distribution()) as cluster:
    outcome = await cluster.endure(120)
"""

from __future__ import annotations

import asyncio
import json
import re
import shutil
import signal
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

from kairos_sdk.kubernetes.resources import thousandths_of
from kairos_testing.agents import Agent, Network, until
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import Kubectl, eventually, is_ready
from kairos_testing.kubernetes.selection import AnyDistribution
from kairos_testing.lab import Lab, LabError, Machine
from kairos_testing.lab.limits import limit_disk, limit_memory, show_memory

MEMORY = 1 << 30
DISK_SPEED = 20_000_000
TIMEOUT = 900.0
"""Seconds for one step. Kubernetes unpacks itself and its images onto the slow disk."""

PING_INTERVAL = 0.2

_BYSTANDERS = {
    "idle": "sleep 1000000",
    "cache": "{ head -c 40000000 /dev/zero; sleep 1000000; } | tail",  # tail keeps a line until it ends
}
_GREEDY = {
    "leak": """while sleep 0.5; do echo; done | awk '{ kept[NR] = sprintf("%5000000d", NR) }' """,
    "spin": "for each in $(seq $((2 * $(nproc)))); do while :; do :; done & done; wait",
}
_COPIES = "/var/lib/home/programs"
_CODE = "import json, os, sys; print(json.dumps([os.path.realpath(p) for p in (sys.executable, *sys.path) if p]))"


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The measurements of the worker. Times are in seconds."""

    longest_ping_wait: float  # from one answer through the VPN to the next, less the interval of the pings
    offline: float  # how long the master's agent took the worker for offline, or Kubernetes for not ready
    killed: Sequence[str]  # the other pods that were killed or evicted
    leaks_ended: int  # how often the leaking pod was killed or evicted


@dataclass(frozen=True, slots=True)
class SmallCluster:
    """A master without limits, and a worker with `MEMORY` and `DISK_SPEED`. Methods raise LabError."""

    master: Agent
    worker: Agent
    kubectl: Kubectl

    async def allocatable(self) -> int:
        """Return the bytes of memory that pods on the worker may request."""
        node = await self.kubectl.get("node", self.worker.name)
        return thousandths_of(node["status"]["allocatable"]["memory"]) // 1000

    def pods_limit(self) -> int:
        """Return the bytes to which the worker's kernel limits all pods together."""
        root = self.worker.machine.path("/sys/fs/cgroup")
        [file] = [*root.glob("kubepods*/memory.max"), *root.glob("memory/kubepods*/memory.limit_in_bytes")]
        return int(file.read_text())

    async def endure(self, seconds: float) -> Outcome:
        """Start two harmless pods, and then watch the worker while the greedy ones run. No pod has a limit."""
        await self._start_pods(_BYSTANDERS)
        await limit_disk(self.worker.machine, DISK_SPEED)  # again, for the new cgroups
        status = await self.worker.status()
        if status is None:
            raise LabError("the worker's agent does not answer")
        began = time.time()
        ping = await self.master.machine.start("ping", "-nD", f"-i{PING_INTERVAL}", status["me"]["address"])
        await self.kubectl.apply(*(self._pod(name, script) for name, script in _GREEDY.items()))
        offline = await self._seconds_offline(seconds)
        ended = time.time()
        await ping.kill(signal.SIGINT)
        answers = re.findall(r"^\[([\d.]+)\] \d+ bytes", ping.log.read_text(), re.MULTILINE)
        times = [float(each) for each in answers] or [began]
        longest = max(later - earlier for earlier, later in pairwise((*times, ended)))
        kills = await eventually(self._kills, TIMEOUT)
        return Outcome(
            longest_ping_wait=longest - PING_INTERVAL,
            offline=offline,
            killed=[name for name, count in kills.items() if count and name != "leak"],
            leaks_ended=kills["leak"],
        )

    async def _seconds_offline(self, seconds: float) -> float:
        offline = 0.0
        end = time.monotonic() + seconds
        while (asked := time.monotonic()) < end:
            status = await self.master.status()
            rows = status["machines"] if status else ()
            is_alive = any(row["name"] == self.worker.name and row["alive"] for row in rows)
            is_online = is_alive and (await self.kubectl.nodes())[self.worker.name]
            await asyncio.sleep(1)
            offline += 0 if is_online else time.monotonic() - asked
        return offline

    async def _kills(self) -> dict[str, int]:
        """Return how often each pod has ended. Raises LabError while the kubelet does not answer."""
        await self.kubectl.run("get", f"--raw=/api/v1/nodes/{self.worker.name}/proxy/healthz")
        pods = {pod["metadata"]["name"]: pod["status"] for pod in (await self.kubectl.get("pods"))["items"]}
        return {name: _ends_of(pods[name]) if name in pods else 1 for name in (*_BYSTANDERS, *_GREEDY)}

    async def _start_pods(self, scripts: dict[str, str]) -> None:
        async def check() -> None:
            await self.kubectl.apply(*(self._pod(name, script) for name, script in scripts.items()))
            if not all(map(is_ready, (await self.kubectl.get("pods"))["items"])):
                raise LabError("the harmless pods are not ready")

        await eventually(check, TIMEOUT)

    def _pod(self, name: str, script: str) -> dict[str, Any]:
        container = {"name": name, "image": BUSYBOX, "imagePullPolicy": "Never", "command": ["sh", "-c", script]}
        spec = {"nodeName": self.worker.name, "containers": [container]}
        return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def _ends_of(status: dict[str, Any]) -> int:
    containers = status.get("containerStatuses", ())
    restarts: int = sum(each["restartCount"] for each in containers)
    is_down = status["phase"] != "Running" or not all("running" in each["state"] for each in containers)
    return restarts + is_down


@asynccontextmanager
async def small_worker(distribution: AnyDistribution, program: Path | None = None) -> AsyncIterator[SmallCluster]:
    """Form a cluster under systemd. `program` is the `kairos` of another virtual environment. Raises LabError."""
    async with Lab(systemd=True) as lab:
        master, worker = [Agent(await lab.add(name)) for name in ("master", "small")]
        kairos = str(program or (await master.machine.run("sh", "-c", "command -v kairos")).stdout.strip())
        for agent in (master, worker):
            await distribution.install(agent.machine)
        await _make_small(worker.machine, Path(kairos).with_name("python"))
        network = Network.new(1, operator=True)
        master.machine.path("/etc/kairos/operator.key").write_text(network.operator_key)
        sections = distribution.sections(elects=False)
        for agent, role in ((master, "master"), (worker, "worker")):
            agent.configure(network.cloud_config(sections=sections, role=role, plugins={"engine": distribution.engine}))
            await agent.machine.run(kairos, "install", timeout=TIMEOUT)
        await until([master, worker], lambda seen: all(s["me"]["engine"] == "ready" for s in seen), TIMEOUT, "ready")
        kubeconfig = master.machine.path(distribution.admin_kubeconfig).read_text()
        yield SmallCluster(master, worker, Kubectl.with_kubeconfig(master.machine, kubeconfig))


async def _make_small(machine: Machine, python: Path) -> None:
    """Limit a machine, and put Python and Kairos on its disk. The host's page cache would keep them in memory."""
    found = {Path(each) for each in json.loads((await machine.run(str(python), "-I", "-c", _CODE)).stdout)}
    code = [path for path in found if path.exists() and found.isdisjoint(path.parents)]
    for path in code:
        await asyncio.to_thread(_copy, path, machine.path(f"{_COPIES}{path}"))
    await limit_disk(machine, DISK_SPEED)
    await limit_memory(machine, MEMORY)
    await show_memory(machine, MEMORY, MEMORY // 2)
    for path in code:
        await machine.run("mount", "--bind", f"{_COPIES}{path}", str(path))


def _copy(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        shutil.copytree(source, target, symlinks=True, ignore=shutil.ignore_patterns(".git", ".*_cache"))
    else:
        shutil.copy2(source, target)
