"""The last step of a deployment: waits until Kubernetes itself shows ready Nodes, a ready DNS pod, and a pod on each.

An agent is ready once its Node is. Only a running pod shows that images can be pulled, that containers start, and that
pods reach the API server. This step works through the bridge, so it needs nothing from the agents.
"""

from __future__ import annotations

import math
import time
from asyncio import sleep, to_thread
from collections import defaultdict
from collections.abc import Sequence
from contextlib import closing, suppress

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.kubeconfig import fetch_kubeconfig
from kairos_app.cli.output import printable
from kairos_app.cli.progress import Reminder
from kairos_core import KairosError
from kairos_deploy.bridge import Bridge
from kairos_deploy.config_file import RELEASE
from kairos_deploy.first_pods import RefusedError, delete_test_pods, find_start_obstacle, has_started_a_pod
from kairos_deploy.machine import MAX_LINE, Machine
from kairos_deploy.obstacles import (
    LABEL,
    NAMESPACE,
    Cause,
    ClusterView,
    Obstacle,
    find_dns_obstacle,
    find_node_obstacle,
)
from kairos_deploy.preflight import describe_problems
from kairos_deploy.processes import DeployError
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.pods import read_pod

POLL = 1.0
"""Seconds between two looks at the cluster."""

PATIENCE = {
    Cause.RATE_LIMIT: 90.0,  # the kubelet tries four times in 70 s
    Cause.IMAGE: 90.0,
    Cause.DENIED: 90.0,
    Cause.ERROR: 180.0,  # on a slow machine, the first pods fail until the pod network is up
    Cause.PROBE: 180.0,
    Cause.STARTING: math.inf,
    Cause.IMPORT: math.inf,
    Cause.UNSCHEDULED: 300.0,
    Cause.ABSENT: 60.0,
    Cause.NODE: 300.0,
    Cause.NO_ANSWER: 90.0,
}
"""Seconds for which each obstacle may last. Lower values report a fault sooner, but fail on slow machines."""

MAX_BACKOFF = 330.0
"""Seconds until the kubelet has tried again to pull an image or to start a container. It pauses for at most 300."""

USUAL_FOR = 30.0
"""Seconds for which the reason of a usual obstacle is not shown. The first pods of every cluster fail at first."""

_USUAL = (Cause.ERROR, Cause.PROBE, Cause.STARTING, Cause.UNSCHEDULED, Cause.NODE, Cause.NO_ANSWER)
_PULL = (Cause.RATE_LIMIT, Cause.IMAGE)
_RETRIED = (*_PULL, Cause.DENIED, Cause.ERROR)

_SELECTOR = "=".join(LABEL)
_PODS = f"-n {NAMESPACE} -l {_SELECTOR}"
_FIXES = {
    Cause.DENIED: "SELinux or AppArmor may forbid this. If SELinux is enforcing, install the policy for your engine",
    Cause.ERROR: f"read the pod's events and its log: kubectl describe pods {_PODS}; kubectl logs {_PODS}",
    Cause.PROBE: (
        "CoreDNS is ready once it reaches the API server. Look for a firewall or a missing route between the pods and "
        f"the master, and read its log: kubectl logs {_PODS}"
    ),
    Cause.STARTING: f"on a slow machine or line, add a longer --timeout. See: kubectl describe pods {_PODS}",
    Cause.IMPORT: "on a slow disk, such as an SD card, add a longer --timeout",
    Cause.UNSCHEDULED: "make sure that a node is online, and has free memory and disk space: kubectl describe nodes",
    Cause.NODE: "start that machine if it is off. Otherwise read the Node's conditions: kubectl describe nodes",
}
_TEST_POD_FIXES = {
    Cause.ERROR: "read the log of Kubernetes on that machine: kairos engine logs",
    Cause.STARTING: "on a slow machine or line, add a longer --timeout",
}


class Observation:
    """Waits for the cluster's DNS, and until a pod can start on each deployed machine. Other Nodes may be offline.

    `has_cluster` says that the cluster was there before this deployment.
    """

    def __init__(self, machines: Sequence[Machine], bridge: Bridge, *, has_cluster: bool = False) -> None:
        self._has_cluster = has_cluster
        self._machines = [machine for machine in machines if machine.status.role != "none"]
        self._bridge = bridge
        self._client: KubernetesClient | None = None
        self._nodes: Sequence[Object] = ()
        self._proven: set[str] = set()  # the Nodes that need no further test

    async def wait(self, timeout: float) -> None:
        """Return when the cluster works, or waits for the user. Raises DeployError with the reason and a likely fix."""
        try:
            await self._wait(timeout)
        finally:
            if self._client:
                await delete_test_pods(self._client)

    async def _wait(self, timeout: float) -> None:
        reminder = Reminder(_say)
        start = last_look = time.monotonic()
        unix_start = time.time()
        # A failing pod alternates between states, so the time in each one adds up.
        lasted: defaultdict[Cause, float] = defaultdict(float)
        previous: Obstacle | None = None
        shown = ""
        while obstacle := await self._look():
            if obstacle.cause is Cause.CHOICE:
                _say(f"The cluster's DNS starts when {obstacle.reason}.")
                return
            if self._has_cluster and obstacle.cause is Cause.NODE and not self._machines_with(obstacle.node):
                _say(f"Warning: the cluster's DNS is down until its pod moves, or its node returns: {obstacle.reason}")
                return
            now = time.monotonic()
            if previous:
                lasted[previous.cause] += now - last_look
            if obstacle.cause is not Cause.NO_ANSWER:
                lasted[Cause.NO_ANSWER] = 0.0
            if now > start + timeout or lasted[obstacle.cause] > _patience(obstacle, unix_start):
                if obstacle.cause is Cause.ABSENT:  # there are other ways to disable it than the flag
                    _say("Warning: k3s has not created CoreDNS. Unless you run another DNS, pods resolve no names.")
                    return
                raise DeployError(await self._describe_failure(obstacle))
            line = _progress(obstacle, now - start)
            if previous is None or (previous.cause, previous.is_test_pod) != (obstacle.cause, obstacle.is_test_pod):
                if line != shown:
                    _say(line)
                    shown = line
                if not lasted[obstacle.cause] and _patience(obstacle, unix_start) > PATIENCE[obstacle.cause]:
                    _say(f"Kubernetes tries again within five minutes. To try now: kubectl delete pods {_PODS}")
                reminder.postpone()
            else:
                reminder.remind(line)
            previous = obstacle
            last_look = now
            await sleep(POLL)

    async def _look(self) -> Obstacle | None:
        try:
            if self._client is None:
                self._client = await to_thread(self._connect)
            view = await _read_view(self._client)
            self._nodes = view.nodes
            lacks_pod_network = any(machine.status.lacks_pod_network for machine in self._machines)
            obstacle = self._find_unready_node() or find_dns_obstacle(view, lacks_pod_network=lacks_pod_network)
            if obstacle is None and not lacks_pod_network:
                obstacle = await self._find_node_without_pod(self._client)
        except KairosError as error:
            self._client = None  # a restarted bridge may have another port
            return Obstacle(Cause.NO_ANSWER, str(error))
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
            return Obstacle(Cause.NO_ANSWER, f"it has sent an invalid object: {error!r}")
        if obstacle and obstacle.cause in _PULL and await self._is_importing(obstacle.node):
            return _import_on(obstacle.node, is_test_pod=obstacle.is_test_pod)
        return obstacle

    async def _find_node_without_pod(self, client: KubernetesClient) -> Obstacle | None:
        ready = (node for each in self._machines for node in self._nodes_of(each) if not find_node_obstacle(node))
        obstacles = []
        for name in sorted({node["metadata"]["name"] for node in ready} - self._proven):
            if obstacle := await self._test_node(client, name):
                obstacles.append(obstacle)
            else:
                self._proven.add(name)
        return min(obstacles, key=lambda each: each.cause, default=None)

    async def _test_node(self, client: KubernetesClient, node: str) -> Obstacle | None:
        if await has_started_a_pod(client, node):
            return None
        if await self._is_importing(node):  # a pod that fails now would be tried again only after 10 s
            return _import_on(node, is_test_pod=True)
        try:
            return await find_start_obstacle(client, node)
        except RefusedError as error:
            _say(f"Warning: cannot test whether pods start on {node}: {error}")
            return None

    async def _is_importing(self, node: str) -> bool:
        """k3s starts the kubelet without waiting for its last archive. Source: k3s, pkg/agent/containerd/watcher.go."""
        for machine in self._machines_with(node):
            with suppress(KairosError):
                if await machine.is_importing_images():
                    return True
        return False

    def _connect(self) -> KubernetesClient:
        with closing(ApiClient(self._bridge.api)) as agent:
            return KubernetesClient(fetch_kubeconfig(agent), "kairos-deploy")

    def _find_unready_node(self) -> Obstacle | None:
        for machine in self._machines:
            obstacles = list(map(find_node_obstacle, self._nodes_of(machine)))
            if obstacles and all(obstacles) and not machine.status.lacks_pod_network:
                return obstacles[0]
        return None

    def _nodes_of(self, machine: Machine) -> list[Object]:
        """Return the Nodes that may be a machine's. A master can have none, and a former machine the same address."""
        by_address = [node for node in self._nodes if machine.status.address in _addresses(node)]
        name = machine.status.name.lower().replace("_", "-")
        return by_address or [node for node in self._nodes if node["metadata"]["name"] == name]

    def _machines_with(self, node: str) -> list[Machine]:
        return [each for each in self._machines if any(own["metadata"]["name"] == node for own in self._nodes_of(each))]

    async def _describe_failure(self, obstacle: Obstacle) -> str:
        if obstacle.cause is Cause.NO_ANSWER:
            return (
                f"Kubernetes has started, but this machine cannot read from its API server: {_line(obstacle.reason)}. "
                f"See: {self._bridge.shell_command('doctor')}"
            )
        problem = "a node is not ready" if obstacle.cause is Cause.NODE else "the cluster's DNS is not ready"
        if obstacle.is_test_pod:
            problem = f"no pod can start on {obstacle.node}"
        details = [obstacle.reason, f"To fix it: {self._fix(obstacle)}"]
        for machine in self._machines_with(obstacle.node):
            with suppress(KairosError):
                details += [f"On {machine.name}, {each}" for each in await describe_problems(machine)]
        lines = [f"Kairos is installed and Kubernetes keeps trying, but {problem}:"]
        lines += [f"  {_line(each)}" for each in details]
        return "\n".join([*lines, "Then run this command again."])

    def _fix(self, obstacle: Obstacle) -> str:
        if obstacle.is_test_pod and obstacle.cause in _TEST_POD_FIXES:
            return _TEST_POD_FIXES[obstacle.cause]
        if obstacle.cause not in _PULL:
            return _FIXES[obstacle.cause]
        if obstacle.cause is Cause.RATE_LIMIT:
            fix = f"the registry of {obstacle.image} limits anonymous pulls, as Docker Hub does. Wait, or log in to it"
        else:
            fix = f"the node cannot pull {obstacle.image}. Give it a route, DNS or a proxy to that image's registry"
        versions = (each.get("status", {}).get("nodeInfo", {}).get("kubeletVersion") for each in self._nodes)
        if k3s := next(filter(RELEASE.fullmatch, map(str, versions)), None):
            command = self._bridge.shell_command(f"upgrade kubernetes {k3s} --images")
            return f"{fix}. Or send k3s' images with `{command}`; without internet here, add --from DIRECTORY"
        return f"{fix}. Or import the image into the node's container runtime"


async def _read_view(client: KubernetesClient) -> ClusterView:
    """Raises EngineError, and ValueError if a pod is over a limit."""
    pods = await client.list("Pod", _SELECTOR, namespace=NAMESPACE)
    deployments = await client.list("apps/v1/Deployment", namespace=NAMESPACE)
    events = {}
    for pod in map(read_pod, pods):
        if pod.is_active and pod.node and pod.trouble:
            events[pod.uid] = await client.list("Event", namespace=NAMESPACE, fields=f"involvedObject.uid={pod.uid}")
    return ClusterView(nodes=await client.list("Node"), deployments=deployments, pods=pods, events=events)


def _import_on(node: str, *, is_test_pod: bool) -> Obstacle:
    return Obstacle(Cause.IMPORT, f"k3s on {node} is still importing its images", node, is_test_pod=is_test_pod)


def _patience(obstacle: Obstacle, unix_start: float) -> float:
    """After a repair, the pod shows its old error until the kubelet tries again. That pause grows with its age."""
    if obstacle.cause not in _RETRIED:
        return PATIENCE[obstacle.cause]
    return max(PATIENCE[obstacle.cause], min(unix_start - obstacle.unix_created, MAX_BACKOFF))


def _addresses(node: Object) -> list[str]:
    return [each["address"] for each in node.get("status", {}).get("addresses") or ()]


def _progress(obstacle: Obstacle, waited: float) -> str:
    subjects = {Cause.NODE: "the nodes", Cause.NO_ANSWER: "the API server"}
    subject = subjects.get(obstacle.cause, "a pod on each node" if obstacle.is_test_pod else "the cluster's DNS")
    if obstacle.cause in _USUAL and waited < USUAL_FOR:
        return f"Waiting for {subject}"
    return f"Waiting for {subject}: {obstacle.reason}"


def _say(text: str) -> None:
    click.echo(_line(text))


def _line(text: str) -> str:
    return printable(text[:MAX_LINE])
