"""Reads from Kubernetes what `risks.py` needs. It runs only on request, and watches nothing."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Collection, Mapping
from itertools import islice

from kairos_core import EngineError, Finding, JobHost, Severity
from kairos_core.cluster.machine_names import safe_name
from kairos_core.model import Command, Remedy
from kairos_failover import replaceable
from kairos_failover.connection import NAMESPACE, connect
from kairos_failover.risks import (
    CHECK,
    Backup,
    Cluster,
    Risk,
    Service,
    Volume,
    Workload,
    findings_of,
    risks_of,
)
from kairos_failover.spreader import outline_of
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.local_volumes import nodes_of
from kairos_sdk.kubernetes.machines import read_nodes
from kairos_sdk.kubernetes.opt_outs import is_opt_out
from kairos_sdk.kubernetes.pods import Pod, read_pod
from kairos_sdk.kubernetes.purposes import purpose_of
from kairos_sdk.kubernetes.scheduling import may_run, needed_devices
from kairos_sdk.kubernetes.tables import key_of

ANSWER_TIME = 3.0
"""Seconds that a request waits for a survey. A slower survey continues, and serves the next request."""

REST = 10
"""A result is reused for this multiple of the time that it took, so that requests cannot keep a master busy."""

MIN_KEPT = 60.0
"""Seconds for which a slow survey's result waits at least for the next request."""

MAX_PODS = 5
"""Pods of one workload that a command names."""

MAX_RULES = 8192
"""Characters of a pod's rules for nodes. Longer ones are not compared with every Node, since that blocks the agent."""

_BACKUP_DOUBTS = (
    *("volume-backups-off", "volume-backup-late", "volume-backup-damaged", "volume-no-copy"),
    *("volume-copy-failed", "volume-no-machine", "volume-unsupported", "more-volume-problems"),
    "volume-report-outdated",
)
"""The findings of the plugin `volumes` with which a restore may fail."""

logger = logging.getLogger(__name__)


class Surveyor:
    """Answers requests on a master. `obstacles` are those of the spreader."""

    def __init__(self, host: JobHost, obstacles: Mapping[str, str], *, is_on: bool) -> None:
        self._host = host
        self._is_on = is_on
        self._obstacles = obstacles
        self._wanted = asyncio.Event()
        self._done = asyncio.Event()
        self._result: list[Risk] | str = []  # or the error

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            await self._wanted.wait()
            began = time.monotonic()
            try:
                self._result = risks_of(await read_cluster(self._host, self._obstacles, is_on=self._is_on))
            except EngineError as error:
                self._result = str(error)
            except Exception as error:  # any user can write an object, and it must not stop the replacement of pods
                logger.exception("cannot find out what the loss of a machine would stop")
                self._result = repr(error)
            took = time.monotonic() - began
            self._done.set()
            if isinstance(self._result, str):
                await asyncio.sleep(1)
            else:
                await asyncio.sleep(max(REST * took, MIN_KEPT if took > ANSWER_TIME else 0.1))
            self._wanted.clear()
            self._done.clear()
            self._result = []

    async def findings(self, machine: str) -> list[Finding]:
        """Return the findings about a machine, given its name, or about all. Raises EngineError."""
        connect(self._host)  # a master that is not ready refuses at once, so that the next one is asked
        self._wanted.set()
        try:
            async with asyncio.timeout(ANSWER_TIME):
                await self._done.wait()
        except TimeoutError:
            message = "a master is still finding out what the loss of a machine would stop"
            remedy = Remedy("in a minute, run again: ", Command("kairos doctor"))
            return [Finding(CHECK, Severity.NOTE, message, remedy, code="loss-risks-unknown")]
        if isinstance(self._result, str):
            raise EngineError(self._result)
        return findings_of(self._result, machine)


async def read_cluster(host: JobHost, obstacles: Mapping[str, str], *, is_on: bool) -> Cluster:
    """Read the cluster page by page. Raises EngineError."""
    api = connect(host)
    nodes = {key_of(each): outline_of(each) async for each in api.scan("Node")}
    known = await read_nodes(api, host.cluster_members())
    names = {peer: safe_name(member.name, peer) for peer, member in known.members.items()}
    machines = {node: names[member.peer] if (member := known.machine_of(node)) else node for node in nodes}
    ready = {node for node, outline in nodes.items() if outline["status"]["conditions"][0]["status"] == "True"}
    # etcd keeps running while a master's agent is stopped.
    masters = {
        names.get(peer, peer.short): host.is_online(peer) or not ready.isdisjoint(known.nodes_of(peer))
        for peer in (host.cluster.masters if host.cluster else ())
    }
    # A new Node has no record yet, and so may have another name than its master.
    everyone = frozenset(machines.values() if len(nodes) == len(masters) == 1 else (*machines.values(), *masters))
    survey = _Survey(api, nodes, {node: machines[node] for node in ready})
    if len(everyone) > 1:
        if len(masters) == 1:
            await survey.read_services()
        await survey.read(host, obstacles)
    return Cluster(
        is_on=is_on,
        machines=everyone,
        open_machines=frozenset(machines[node] for node, outline in nodes.items() if may_run({}, outline)),
        masters=masters,
        has_external_datastore=host.cluster is not None and host.cluster.has_external_datastore,
        workloads=list(survey.workloads.values()),
        volumes=survey.volumes,
        services=[each for services in survey.services.values() for each in services],
    )


class _Survey:
    """Collects workloads and volumes. `machines` has the machine of each Ready Node: any other is lost already."""

    def __init__(self, api: KubernetesClient, nodes: Mapping[str, Object], machines: Mapping[str, str]) -> None:
        self.workloads: dict[tuple[str, str, str], Workload] = {}
        self.volumes: list[Volume] = []
        self.services: dict[str, list[Service]] = {}  # by namespace
        self._api = api
        self._nodes = nodes
        self._machines = machines
        self._places: dict[str, list[Object]] = {}  # up to two Nodes for each set of rules
        self._used_on: dict[str, set[str]] = {}  # the Nodes of each claim's pods

    async def read_services(self) -> None:
        """Read the Services that send requests to other nodes. `read` then finds their pods."""
        async for item in self._api.scan("Service"):
            spec = item["spec"]
            is_balanced = spec.get("clusterIP") != "None" and spec.get("internalTrafficPolicy") != "Local"
            if is_balanced and spec.get("selector"):
                service = Service(key=key_of(item), selector=spec["selector"])
                self.services.setdefault(item["metadata"]["namespace"], []).append(service)

    async def read(self, host: JobHost, obstacles: Mapping[str, str]) -> None:
        async for item in self._api.scan("Pod", fields="status.phase=Running"):
            try:
                self._add_pod(read_pod(item), item)
            except ValueError:  # it is over a limit, which must not hide the other pods
                continue
            await asyncio.sleep(0)
        for kind in ("Deployment", "StatefulSet"):
            async for item in self._api.scan(f"apps/v1/{kind}"):
                if workload := self.workloads.get((kind, item["metadata"]["namespace"], item["metadata"]["name"])):
                    workload.replicas = item["spec"].get("replicas", 1)
                    workload.is_pinned |= bool(item["spec"]["template"]["spec"].get("nodeName"))
                    workload.delay = workload.delay or replaceable.objection_of_owners(item, item)
        for name, obstacle in obstacles.items():
            if workload := self.workloads.get(("Deployment", NAMESPACE, name)):
                workload.obstacle = obstacle
        await self._read_volumes(host)

    def _add_pod(self, pod: Pod, item: Object) -> None:
        if not pod.is_active or pod.node not in self._machines:
            return
        for claim in pod.template.claims:
            self._used_on.setdefault(claim, set()).add(pod.node)
        for service in self.services.get(pod.namespace, ()):
            if not pod.trouble and service.selector.items() <= pod.template.labels.items():
                service.machines.add(self._machines[pod.node])
        # Nothing is known about the controllers of other pods, such as an operator's. A Job's pod is replaced.
        kind, name = pod.owner or ("Pod", pod.name)
        if pod.trouble or kind == "CronJob" or (kind == "Pod" and pod.has_controller):
            return
        workload = self.workloads.get((kind, pod.namespace, name))
        if workload is None:
            purpose = purpose_of(pod.namespace, pod.template.labels) if pod.owner else None
            workload = Workload(kind=kind, namespace=pod.namespace, name=name, purpose=purpose)
            self.workloads[kind, pod.namespace, name] = workload
            devices = sorted(needed_devices(item["spec"]))
            others = self._other_places(item["spec"], devices)
            workload.is_pinned = not others
            if not others and self._other_places(item["spec"], ()):
                workload.devices = devices
            workload.delay = replaceable.objection_of_pod(item, others)
        workload.machines.add(self._machines[pod.node])
        workload.claims.update(pod.template.claims)
        if len(workload.pods) < MAX_PODS:
            workload.pods.append(pod.name)

    def _other_places(self, pod: Object, devices: Collection[str]) -> list[Object]:
        return [each for each in self._places_of(pod, devices) if each["metadata"]["name"] != pod["nodeName"]]

    def _places_of(self, pod: Object, devices: Collection[str]) -> list[Object]:
        """Return up to two Nodes that have some devices, and may run a pod's replacement."""
        rules = {name: pod.get(name) for name in ("nodeSelector", "tolerations")}
        rules["affinity"] = {"nodeAffinity": (pod.get("affinity") or {}).get("nodeAffinity")}
        rules["containers"] = [{"resources": {"limits": dict.fromkeys(devices, "1")}}]
        key = json.dumps(rules)
        if len(key) > MAX_RULES:
            return [self._nodes[name] for name in islice(self._machines, 2)]
        if key not in self._places:
            self._places[key] = list(islice((each for each in self._nodes.values() if may_run(rules, each)), 2))
        return self._places[key]

    async def _read_volumes(self, host: JobHost) -> None:
        job = host.job("volumes")
        doubts = {each.subject for each in job.examine() if each.code in _BACKUP_DOUBTS} if job else set()
        backups = {}  # by the volume's name
        async for item in self._api.scan("PersistentVolumeClaim"):
            if (name := item["spec"].get("volumeName")) and not _is_ephemeral(item):
                backups[name] = (key_of(item), _backup_of(item, doubts) if job else Backup.UNSUPPORTED)
        async for item in self._api.scan("PersistentVolume"):
            if key_of(item) not in backups:
                continue
            claim, backup = backups[key_of(item)]
            is_directory = not item["spec"].keys().isdisjoint(("local", "hostPath"))
            nodes = nodes_of(item) or (self._used_on.get(claim, set()) if is_directory else set())
            if not is_directory or item["spec"].get("volumeMode") == "Block":
                backup = Backup.UNSUPPORTED
            if len(nodes) == 1 and (machine := self._machines.get(min(nodes))):
                self.volumes.append(Volume(claim, machine, backup))


def _is_ephemeral(claim: Object) -> bool:
    return any(each.get("kind") == "Pod" for each in claim["metadata"].get("ownerReferences") or ())


def _backup_of(claim: Object, doubts: set[str]) -> Backup:
    """The subject "" among the `doubts` stands for volumes whose problems are not listed."""
    if is_opt_out((claim["metadata"].get("annotations") or {}).get("kairos.io/backup")):
        return Backup.EXCLUDED
    return Backup.KEPT if doubts.isdisjoint((key_of(claim), "")) else Backup.DOUBTFUL
