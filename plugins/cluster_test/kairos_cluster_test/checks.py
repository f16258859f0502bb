"""Starts the pods of a test, and runs the checks in them."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace

from kairos_app.cli.progress import Progress
from kairos_cluster_test import manifests
from kairos_cluster_test.addons import find_missing_addons
from kairos_cluster_test.diagnosis import CHECK_CONTROLLER, Probe, diagnose, partners_of
from kairos_cluster_test.manifests import PORT, STORAGE, WEB, Options
from kairos_cluster_test.namespace import CLAIM, MAX_REASON, Namespace
from kairos_cluster_test.report import Check, Report
from kairos_cluster_test.survey import HTTP, Survey, survey_cluster, valid_addresses
from kairos_cluster_test.waiting import POLL, step
from kairos_core import Address, ApiServerUnavailableError, EngineError
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.exec import read_from_pod
from kairos_sdk.kubernetes.pods import read_pod
from kairos_sdk.kubernetes.probes import dns_probe, ingress_probe, page_probe, read_results, script_of
from kairos_sdk.text import clean

SETTLE = 30.0
"""Seconds for which a probe or a pull may fail. A new Service or Ingress takes a moment to reach every node."""

MIN_ROUNDS = 3
"""Attempts of a failing probe, even if they take longer than that."""

EXEC_TIMEOUT = 20.0
"""Seconds for one round of a pod's probes, including the way through the API server and the kubelet."""

STATUS_TIME = 5.0
"""Seconds to wait for the status of the Ingress, if host ports already show where it should answer."""

ADDON_POLL = 2.0
"""Seconds between two looks at the add-ons, each of which takes about ten requests."""

PARALLEL = 32
"""Pods that probe at the same time. Each needs a connection to the API server."""

_OTHER_IMAGE = "Give --image a BusyBox image that the nodes can pull. Without a registry, see: kairos image push --help"
_ADMISSION = "Allow it in the namespaces kairos-test-*, or repair the admission webhook that the message names"


class Checks:
    """One run of all checks, which fills a report."""

    def __init__(self, namespace: Namespace, survey: Survey, options: Options, report: Report) -> None:
        self._namespace = namespace
        self._survey = survey
        self._options = options
        self._report = report
        self._host = f"{namespace.name}.invalid"  # a host below .kairos would get a name, a certificate and alerts
        self._omitted = set(survey.skipped)
        self._pods: dict[str, Object] = {}
        self._results: dict[Probe, bool] = {}
        self._slots = asyncio.Semaphore(PARALLEL)

    async def run(self) -> None:
        """Create the namespace, and run the checks. The caller deletes it. Raises EngineError."""
        async with step(f"Starting a pod on each node, in the namespace {self._namespace.name}"):
            await self._namespace.create()
            await self._start_pods()
        if not self._pods:
            return
        await self._wait_for_addons()
        deadline = time.monotonic() + self._options.timeout
        async with step("Testing the network"):
            has_claim = await self._start_storage()  # the provisioner works meanwhile
            await self._check_network(deadline)
        if has_claim:
            async with step("Testing the storage"):
                await self._check_storage(deadline)

    async def _add(self, check: Check, wanted: Object, nodes: Sequence[str] = ()) -> Object | None:
        """Create an object for a check. Return None if the check is skipped, or if the cluster refuses the object."""
        if check in self._omitted:
            return None
        try:
            return await self._namespace.add(wanted)
        except EngineError as error:
            if check is Check.POD and isinstance(error, ApiServerUnavailableError):
                raise  # or each further node would wait as long
            self._report.fail(check, nodes, f"cannot create the {wanted['kind']}: {error}", _ADMISSION)
            return None

    async def _start_pods(self) -> None:
        names = {}
        for number, (node, facts) in enumerate(self._survey.nodes.items(), 1):
            name = f"{WEB}-{number}"
            if facts.lacks_pod_network:
                remedy = "Install your CNI plugin, or check its pods: kubectl get pods -A -o wide"
                self._report.fail(Check.POD, [node], "the node has no pod network", remedy)
            elif not facts.is_ready:
                remedy = f"Start the machine. If it is running, see: kairos doctor {node}"
                self._report.fail(Check.POD, [node], "the node is not Ready", remedy)
            elif await self._add(Check.POD, manifests.web_pod(name, node, self._options), [node]):
                names[node] = name
        pods = await self._wait_for_pods()
        failures = defaultdict(list)
        for node, name in names.items():
            if name in pods and _is_running(pods[name]):
                self._pods[node] = pods[name]
                self._report.succeed(Check.POD, node)
            else:
                failures[await self._explain_pod(pods.get(name, {}), node)].append(node)
        for (reason, remedy), nodes in failures.items():
            self._report.fail(Check.POD, nodes, f"the pod does not run: {reason}", remedy)

    async def _wait_for_pods(self) -> dict[str, Object]:
        began = time.monotonic()
        while True:
            pods = await self._namespace.list("Pod")
            waited = time.monotonic() - began
            starting = [pod for pod in pods if not _is_running(pod) and not read_pod(pod).is_finished]
            is_hopeless = waited > SETTLE and all(map(_lacks_image, starting))
            if not starting or is_hopeless or waited > self._options.timeout:
                return {pod["metadata"]["name"]: pod for pod in pods}
            await asyncio.sleep(POLL)

    async def _explain_pod(self, pod: Object, node: str) -> tuple[str, str]:
        """Return why a pod does not run, and the likely fix."""
        if not pod:
            return "it was deleted", "Repeat the test when no node is being drained or removed"
        trouble = read_pod(pod).trouble
        reason = trouble.message if trouble else "it has no address"
        if _lacks_image(pod):
            return reason, _OTHER_IMAGE
        if pod.get("status", {}).get("reason"):  # the kubelet has rejected or evicted it
            return reason, f"Free the resource that the node lacks. See: kubectl describe node {node}"
        if ended := _state_of(pod).get("terminated"):
            output = clean(ended.get("message", "").strip(), MAX_REASON)
            return output or f"it has exited with {ended.get('exitCode')}", _OTHER_IMAGE
        remedy = f"If the node is only slow, raise --timeout. Otherwise see: kairos doctor {node}"
        return await self._namespace.last_event(pod) or reason, remedy

    async def _wait_for_addons(self) -> None:
        """Read the cluster again until its add-ons run. k3s installs some of them long after its nodes are Ready."""
        client = self._namespace.client
        progress = Progress(self._options.timeout)
        while (missing := await find_missing_addons(client)) and not progress.is_over:
            progress.report(f"Waiting: {missing[0].message}")
            await asyncio.sleep(ADDON_POLL)
        latest = await survey_cluster(client, self._survey.lan)
        nodes = {name: latest.nodes.get(name, node) for name, node in self._survey.nodes.items()}
        self._survey = replace(latest, nodes=nodes)
        failed = {each.check for each in missing}
        self._omitted = {*latest.skipped, *failed}
        self._report.skipped = {check: reason for check, reason in latest.skipped.items() if check not in failed}
        for failure in missing:
            self._report.fail(*failure)

    async def _check_network(self, deadline: float) -> None:
        service = await self._add(Check.SERVICE, manifests.service())
        probes = self._pod_probes(service)
        if service and await self._add(Check.INGRESS, manifests.ingress(self._host, self._survey.ingress_class)):
            for node, addresses in (await self._ingress_addresses(deadline)).items():
                for each in addresses:
                    probes[node][Probe(Check.INGRESS, node, each)] = ingress_probe(str(Address(each, HTTP)), self._host)
        await asyncio.gather(*(self._probe_from(node, probes[node]) for node in self._pods))
        # A pod that has ended meanwhile must not look like a broken network.
        pods = {pod["spec"].get("nodeName"): pod for pod in await self._namespace.list("Pod") if _is_web(pod)}
        ended = [node for node in self._pods if not _is_running(pods.get(node, {}))]
        for node in ended:
            reason, remedy = await self._explain_pod(pods.get(node, {}), node)
            self._report.fail(Check.POD, [node], f"the pod has stopped: {reason}", remedy)
        valid = {
            probe: result for probe, result in self._results.items() if {probe.node, probe.target}.isdisjoint(ended)
        }
        diagnose(valid, self._report)

    def _pod_probes(self, service: Object | None) -> dict[str, dict[Probe, str]]:
        probes: dict[str, dict[Probe, str]] = {}
        for node, partners in partners_of(list(self._pods)).items():
            own = probes[node] = {}
            for partner in partners:
                address = str(Address(self._pods[partner]["status"]["podIP"], PORT))
                own[Probe(Check.NETWORK, node, partner)] = page_probe(address, partner, is_large=False)
                own[Probe(Check.MTU, node, partner)] = page_probe(address, partner)
            if service:
                address = service["spec"]["clusterIP"]
                own[Probe(Check.SERVICE, node)] = page_probe(str(Address(address, PORT)), is_large=False)
                if Check.DNS not in self._omitted:
                    own[Probe(Check.DNS, node)] = dns_probe(WEB, address)
        return probes

    async def _ingress_addresses(self, deadline: float) -> dict[str, list[str]]:
        """Wait for the addresses in the Ingress' status. A controller with host ports may never publish any."""
        if any(node.has_host_port for node in self._survey.nodes.values()):
            deadline = min(deadline, time.monotonic() + STATUS_TIME)
        while True:
            ingress = await self._namespace.get("networking.k8s.io/v1/Ingress", WEB)
            entries = ingress.get("status", {}).get("loadBalancer", {}).get("ingress", ())
            if entries or time.monotonic() > deadline:
                break
            await asyncio.sleep(POLL)
        addresses = self._survey.ingress_addresses(set(valid_addresses(each.get("ip") for each in entries)))
        if not any(addresses.values()):
            self._report.fail(Check.INGRESS, (), "the Ingress gets no IP address", CHECK_CONTROLLER)
        return {node: addresses[node] for node in self._pods}

    async def _probe_from(self, node: str, probes: Mapping[Probe, str]) -> None:
        """Repeat each probe of a node until it passes, or the time is over."""
        deadline = time.monotonic() + min(SETTLE, self._options.timeout)
        rounds = 0
        reason = ""
        while probes and (rounds < MIN_ROUNDS or time.monotonic() < deadline):
            rounds += 1
            await asyncio.sleep(POLL)
            command = ("sh", "-c", script_of(probes))
            try:
                async with self._slots, asyncio.timeout(EXEC_TIMEOUT):
                    output = await read_from_pod(self._namespace.client, self._pods[node], WEB, command)
            except (EngineError, TimeoutError) as error:
                reason = str(error) or "the kubelet does not answer"
                continue
            self._results |= read_results(probes, output)
            probes = {probe: text for probe, text in probes.items() if not self._results[probe]}
        if any(probe not in self._results for probe in probes):
            remedy = f"Check that the masters reach the node's kubelet, also with large packets: kairos doctor {node}"
            self._report.fail(Check.POD, [node], f"cannot run a command in the pod: {reason}", remedy)

    async def _start_storage(self) -> bool:
        # The provisioner's own pods may not tolerate a taint.
        nodes = [node for node in self._pods if not self._survey.nodes[node].is_tainted] or list(self._pods)
        if not await self._add(Check.STORAGE, manifests.claim()):
            return False
        return bool(await self._add(Check.STORAGE, manifests.storage_pod(nodes, self._options)))

    async def _check_storage(self, deadline: float) -> None:
        while True:
            pod = await self._namespace.get("Pod", STORAGE)
            if not pod or read_pod(pod).is_finished or time.monotonic() > deadline:
                break
            await asyncio.sleep(POLL)
        claim = await self._namespace.get(CLAIM, STORAGE)
        if not pod or not claim:
            self._report.fail(Check.STORAGE, (), "the claim or its pod was deleted", "Repeat the test")
            return
        selected = claim["metadata"].get("annotations", {}).get("volume.kubernetes.io/selected-node")
        node = pod["spec"].get("nodeName", selected)
        nodes = [node] if node in self._pods else []
        class_name = claim["spec"].get("storageClassName")
        if read_pod(pod).phase == "Succeeded":
            self._report.succeed(Check.STORAGE, node)
        elif claim["spec"].get("volumeName"):
            reason, _ = await self._explain_pod(pod, node)
            remedy = f"Check that volumes of the class {class_name} can be mounted, have room, and do not need root"
            self._report.fail(Check.STORAGE, nodes, f"a pod cannot write to a new volume: {reason}", remedy)
        else:
            reason = await self._namespace.last_event(claim) or "it is still pending"
            remedy = f"Check that the provisioner runs, and read its log. See: kubectl get storageclass {class_name}"
            self._report.fail(Check.STORAGE, nodes, f"the claim gets no volume: {reason}", remedy)


def _is_web(pod: Object) -> bool:
    return bool(pod["metadata"]["name"] != STORAGE)


def _state_of(pod: Object) -> Object:
    states: list[Object] = [each["state"] for each in pod.get("status", {}).get("containerStatuses", ())]
    return states[0] if states else {}


def _is_running(pod: Object) -> bool:
    return "running" in _state_of(pod) and "podIP" in pod["status"]


def _lacks_image(pod: Object) -> bool:
    return _state_of(pod).get("waiting", {}).get("reason") in ("ErrImagePull", "ImagePullBackOff", "InvalidImageName")
