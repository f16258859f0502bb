"""Three machines with CoreDNS, Traefik and an application of one pod. These functions raise LabError."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from cutting.clients import PAGE, Client, start_in_vpn, start_with_proxy
from cutting.kernel import refuse_closing, require_refusal
from kairos_testing.agents import Agent, Network, Status, until
from kairos_testing.kubernetes import Distribution, K3sRelease, Kubectl
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.kubernetes.k3s_addons import install_k3s_addons
from kairos_testing.kubernetes.kubectl import eventually, is_ready
from kairos_testing.kubernetes.service_lb import service_lb
from kairos_testing.lab import Lab, LabError
from kairos_testing.laptop import Laptop

TIMEOUT = 600.0
"""Seconds for one step. Kubernetes alone replaces a pod after about 350."""

STEADY = 20
"""Requests in a row that each client must get answered, for the cluster to count as recovered."""

LOAD_BALANCER_INTERVAL = 10.0
"""Seconds between two updates by the fake ServiceLB. k3s is faster, but more polls would load the cluster."""

_OF_NEW_CLUSTERS = {"network_id": "kairos", "dns": True}
"""The settings of a user's cluster, where those of the test kit differ."""

_LABELS = {
    "shop": ("app", "shop"),
    "coredns": ("k8s-app", "kube-dns"),
    "traefik": ("app.kubernetes.io/name", "traefik"),
}

_WORKERS = {"matchExpressions": [{"key": "node-role.kubernetes.io/control-plane", "operator": "DoesNotExist"}]}
_ON_WORKERS = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [_WORKERS]}}}

_SCRIPT = f"""#!/bin/sh
if nslookup -type=a shop.default.svc.cluster.local >/dev/null
then printf 'Content-Type: text/plain\\r\\n\\r\\n{PAGE}'
else printf 'Status: 500 No DNS\\r\\n\\r\\n'
fi
"""
_SERVER = """
mkdir -p /www/cgi-bin; printf %s "$SCRIPT" >/www/cgi-bin/page; chmod +x /www/cgi-bin/page
trap exit TERM; httpd -f -p 8080 -h /www & wait
"""

Pod = Mapping[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """`replicas` is the number of pods that CoreDNS and Traefik should each have. None runs on `only_master`."""

    lab: Lab
    agents: list[Agent]
    laptop: Laptop
    kubectl: Kubectl
    clients: list[Client]
    replicas: int
    only_master: str = ""

    async def until_well(self) -> None:
        """Wait until all nodes are ready, all pods run where they will stay, and the clients get steady answers."""
        await until(self.agents, _are_ready, TIMEOUT, "Kubernetes is ready")
        await eventually(self._settled_pods, TIMEOUT)
        await self.until_answered(since=time.time() - STEADY)

    async def until_answered(self, *, since: float) -> None:
        """Wait until each client gets steady answers. Only those after a Unix time count."""
        for client in self.clients:
            await client.until_answered(STEADY, since, TIMEOUT)

    async def power_off(self) -> None:
        """Cut the power of all nodes."""
        await asyncio.gather(*(agent.machine.power_off() for agent in self.agents))

    async def gather_on(self, node: str) -> None:
        """Move the application's pod, one of CoreDNS and one of Traefik to a node."""
        others = [agent.name for agent in self.agents if agent.name != node]
        while moved := _missing_on(node, await eventually(self._settled_pods, TIMEOUT)):
            await self._run("cordon", *others)
            for pod in moved:
                metadata = pod["metadata"]
                target = (f"--namespace={metadata['namespace']}", "pod", metadata["name"])
                await self._run("delete", *target, "--ignore-not-found", "--wait=false")
            await eventually(self._settled_pods, TIMEOUT)
            await self._run("uncordon", *others)
            await self.until_well()

    async def leaders_on(self, node: str) -> list[str]:
        """Return the parts of the control plane whose leader runs on a node."""
        leases = (await eventually(partial(self.kubectl.get, "leases", "--namespace=kube-system"), TIMEOUT))["items"]
        held = (each for each in leases if each["spec"].get("holderIdentity", "").startswith(f"{node}_"))
        return [each["metadata"]["name"].removeprefix("kube-") for each in held]

    async def _run(self, *arguments: str) -> None:
        await eventually(partial(self.kubectl.run, *arguments), TIMEOUT)

    async def _settled_pods(self) -> dict[str, list[Pod]]:
        """Return the pods of each Deployment, if all are ready and on different nodes."""
        items = (await self.kubectl.get("pods", "--all-namespaces"))["items"]
        found = {}
        for name, label in _LABELS.items():
            pods = [each for each in items if label in each["metadata"].get("labels", {}).items()]
            ready = [each for each in pods if is_ready(each) and "deletionTimestamp" not in each["metadata"]]
            nodes = {each["spec"]["nodeName"] for each in ready}
            wanted = 1 if name == "shop" else self.replicas
            if len(pods) != wanted or len(nodes) != wanted:
                raise LabError(f"{name} has {len(pods)} pods, and is ready on {len(nodes)} of {wanted} nodes")
            if self.only_master in nodes:
                raise LabError(f"{name} still has a pod on the only master")
            found[name] = pods
        return found


@asynccontextmanager
async def running_cluster(
    distribution: Distribution | K3sRelease, *, has_failover: bool, masters: int = 3, closes_connections: bool = True
) -> AsyncIterator[Cluster]:
    """Form the cluster, and start the clients. A new cluster has failover without any setting."""
    async with Lab(3, systemd=True) as lab:
        network = Network.new(3, masters - 1, operator=True)
        settings: dict[str, Any] = {**_OF_NEW_CLUSTERS, "plugins": {"engine": distribution.engine}}
        if not has_failover:
            settings["failover"] = {"enable": False}
        config = network.cloud_config(sections=distribution.sections(), **settings)
        agents = [Agent(machine) for machine in lab.machines]
        for machine in () if closes_connections else lab.machines:
            refuse_closing(machine)
        await asyncio.gather(*(_install(agent, distribution, config) for agent in agents))
        laptop = await Laptop.set_up(await lab.add("laptop"))
        await laptop.add_cluster("kairos", network, config)
        seen = await until(agents, _are_ready, TIMEOUT, "Kubernetes is ready")
        master = next(status["me"]["name"] for status in seen if status["me"]["role"] != "worker")
        if not closes_connections:
            await eventually(partial(require_refusal, agents[0].machine), 60)
        await eventually(partial(laptop.sh, "kairos https enable"), TIMEOUT)
        root = (await laptop.sh("kairos https certificate")).stdout
        kubeconfig = (await laptop.sh("kairos get-kubeconfig")).stdout
        distribution.install_kubectl(laptop.machine)
        kubectl = Kubectl.with_kubeconfig(laptop.machine, kubeconfig, ("/usr/local/bin/kubectl",))
        await kubectl.until_ready([agent.name for agent in agents], TIMEOUT)
        async with _addons(distribution, kubectl):
            await eventually(partial(kubectl.apply, *_application(avoids_master=masters == 1)), TIMEOUT)
            in_vpn = await start_in_vpn(await lab.add("vpn"), config, root)
            # Before the Ingress has an address, `kairos open` would lead straight to the Service.
            clients = [await start_with_proxy(laptop, root), in_vpn]
            replicas = 2 if has_failover else 1
            cluster = Cluster(
                lab=lab,
                agents=agents,
                laptop=laptop,
                kubectl=kubectl,
                clients=clients,
                replicas=replicas,
                only_master=master if masters == 1 else "",
            )
            await cluster.until_well()
            yield cluster


@asynccontextmanager
async def _addons(distribution: Distribution | K3sRelease, kubectl: Kubectl) -> AsyncIterator[None]:
    """Give upstream Kubernetes the add-ons that k3s includes."""
    if isinstance(distribution, K3sRelease):
        yield
        return
    async with service_lb(kubectl, interval=LOAD_BALANCER_INTERVAL, cleans_up=False):
        await install_k3s_addons(kubectl)
        yield


async def _install(agent: Agent, distribution: Distribution | K3sRelease, config: str) -> None:
    await distribution.install(agent.machine)
    agent.configure(config)
    await agent.machine.run("kairos", "install", timeout=TIMEOUT)


def _application(*, avoids_master: bool) -> list[dict[str, Any]]:
    """Return a Deployment whose page needs an answer of the cluster's DNS, its Service and its Ingress."""
    metadata = {"name": "shop", "namespace": "default"}
    labels = {"app": "shop"}
    container = {
        "name": "shop",
        "image": BUSYBOX,
        "imagePullPolicy": "Never",
        "command": ["sh", "-c", _SERVER],
        "env": [{"name": "SCRIPT", "value": _SCRIPT}],
        "resources": {"requests": {"cpu": "100m"}},  # without a request, a pod gets almost no time on a busy master
    }
    pod = {"containers": [container], "affinity": _ON_WORKERS if avoids_master else {}}
    template = {"metadata": {"labels": labels}, "spec": pod}
    deployment = {"selector": {"matchLabels": labels}, "template": template}
    service = {"selector": labels, "ports": [{"port": 80, "targetPort": 8080}]}
    return [
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": deployment},
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": service},
        ingress_object("shop", "shop.kairos"),
    ]


def _missing_on(node: str, deployments: Mapping[str, list[Pod]]) -> list[Pod]:
    """Return one pod of each Deployment that has none on a node."""
    return [pods[0] for pods in deployments.values() if all(each["spec"]["nodeName"] != node for each in pods)]


def _are_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)
