"""A small web server on every node, to check that pods reach each other, a Service and its DNS name."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from kairos_sdk.kubernetes import probes
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import Kubectl, eventually, is_ready
from kairos_testing.lab import LabError

REQUEST_TIMEOUT = probes.REQUEST_TIMEOUT
"""Seconds that a pod waits for one response."""


@dataclass(frozen=True, slots=True)
class Answers:
    """The results of the connectivity checks that the test pods ran.

    `pods` is keyed by source and target node; `service` and `dns` are keyed by source node.

    `dns` is empty if names were not checked.
    """

    pods: Mapping[tuple[str, str], bool]
    service: Mapping[str, bool]
    dns: Mapping[str, bool]

    def failures(self) -> list[str]:
        return [
            *(f"{source} -> pod on {target}" for (source, target), ok in self.pods.items() if not ok),
            *(f"{source} -> Service" for source, ok in self.service.items() if not ok),
            *(f"{source} -> DNS" for source, ok in self.dns.items() if not ok),
        ]


@dataclass(frozen=True, slots=True)
class Pod:
    """A running pod of the workload."""

    name: str
    address: str


class Workload:
    """A DaemonSet and a Service in the default namespace. Turn off `dns` for a cluster without a DNS server."""

    def __init__(self, kubectl: Kubectl, name: str = "web", *, dns: bool = True) -> None:
        self.kubectl = kubectl
        self.name = name
        self._dns = dns

    async def deploy(self) -> None:
        """Create the DaemonSet and the Service, without waiting for the pods. Raises LabError."""
        await self.kubectl.apply(self._daemon_set(), self._service(self.name))

    async def add_service(self, name: str) -> str:
        """Create another Service for the same pods, and return its address. Raises LabError."""
        await self.kubectl.apply(self._service(name))
        return await self._address(name)

    async def pods(self) -> dict[str, Pod]:
        """Return the pods that are ready, by node name. Raises LabError."""
        items = (await self.kubectl.get("pods", f"--selector=app={self.name}"))["items"]
        return {
            item["spec"]["nodeName"]: Pod(item["metadata"]["name"], item["status"]["podIP"])
            for item in items
            if is_ready(item) and "deletionTimestamp" not in item["metadata"]
        }

    async def fetch(self, node: str, address: str) -> str | None:
        """Request the page at an address from the pod on `node`. Return the node that answered, or None."""
        pod = (await self._pods_on([node]))[node]
        return (await self._execute(pod, probes.fetch_command(address))).strip() or None

    async def probe(self, nodes: Collection[str]) -> Answers:
        """Check once what the pods on these nodes can reach. Raises LabError if one of them has no ready pod."""
        pods = await self._pods_on(nodes)
        address = await self._address(self.name)
        checks = {f"pod/{node}": probes.page_probe(pod.address, node) for node, pod in pods.items()}
        checks["service"] = probes.page_probe(address)
        if self._dns:
            checks["dns"] = probes.dns_probe(self.name, address)
        outputs = await asyncio.gather(*(self._execute(pod, probes.script_of(checks)) for pod in pods.values()))
        passed = {node: probes.read_results(checks, output) for node, output in zip(pods, outputs, strict=True)}
        return Answers(
            pods={(source, target): passed[source][f"pod/{target}"] for source in pods for target in pods},
            service={node: passed[node]["service"] for node in pods},
            dns={node: passed[node]["dns"] for node in pods if self._dns},
        )

    async def until_answering(self, nodes: Collection[str], timeout: float = 120.0) -> Answers:
        """Wait until the pods on these nodes pass all connectivity checks. Return the results. Raises LabError."""

        async def check() -> Answers:
            answers = await self.probe(nodes)
            if failures := answers.failures():
                raise LabError(f"no answer: {', '.join(failures)}")
            return answers

        return await eventually(check, timeout)

    async def _pods_on(self, nodes: Collection[str]) -> dict[str, Pod]:
        pods = await self.pods()
        if missing := [node for node in nodes if node not in pods]:
            raise LabError(f"no pod of {self.name} is ready on {', '.join(missing)}")
        return {node: pods[node] for node in nodes}

    async def _address(self, service: str) -> str:
        return str((await self.kubectl.get("service", service))["spec"]["clusterIP"])

    async def _execute(self, pod: Pod, script: str) -> str:
        return await self.kubectl.run("exec", pod.name, "--", "sh", "-c", script)

    def _daemon_set(self) -> dict[str, Any]:
        container = {
            **probes.server_container(BUSYBOX, 80),
            "imagePullPolicy": "Never",
            "resources": {"requests": {"cpu": "100m"}},  # without a request, a pod gets almost no time on a busy master
        }
        pod = {
            "containers": [container],
            "terminationGracePeriodSeconds": 1,
            "tolerations": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}],
        }
        labels = {"app": self.name}
        spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
        return {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": self.name}, "spec": spec}

    def _service(self, name: str) -> dict[str, Any]:
        spec = {"selector": {"app": self.name}, "ports": [{"port": 80}]}
        return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}
