"""A worker of a real Kubernetes loses power, with the kinds of workloads that trouble other tools for this job."""

import asyncio
import json
import signal

import pytest

from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.real_cluster import TIMEOUT, cluster_of

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]

HOSTNAME = "kubernetes.io/hostname"
UNREACHABLE = {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"}
DEVICE = "example.org/gpu"
REPLACED = {"plain", "budget", "finalizer", "apart", "hasty", "tolerant"}
KEPT = {"patient", "pinned", "selected", "recreate", "host-path", "stateful", "guarded", "device"}


def workload(name, node, kind="Deployment", spec=None, **pod):
    """Return a workload whose only pod prefers a node."""
    rule = {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [node]}]}
    preference = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": rule}]}
    affinity = {"nodeAffinity": preference, **pod.pop("affinity", {})}
    command = ["sh", "-c", "trap exit TERM; sleep 99999 & wait"]
    container = {"name": "main", "image": BUSYBOX, "imagePullPolicy": "Never", "command": command}
    container["resources"] = {"limits": pod.pop("limits", {})}
    metadata = {"labels": {"case": name}, "finalizers": pod.pop("finalizers", [])}
    template = {"metadata": metadata, "spec": {"containers": [container], "affinity": affinity, **pod}}
    fields = {"selector": {"matchLabels": {"case": name}}, "template": template, **(spec or {})}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": fields}


def workloads(node):
    apart = [{"topologyKey": HOSTNAME, "labelSelector": {"matchLabels": {"case": "apart"}}}]
    budget = {"minAvailable": 1, "selector": {"matchLabels": {"case": "budget"}}}
    return [
        workload("plain", node, volumes=[{"name": "cache", "emptyDir": {}}]),
        workload("budget", node),
        {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "budget"}, "spec": budget},
        workload("finalizer", node, finalizers=["example.org/keep"]),
        workload(
            "apart", node, affinity={"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": apart}}
        ),
        workload("hasty", node, tolerations=[{**UNREACHABLE, "tolerationSeconds": 20}]),
        workload("tolerant", node, tolerations=[{"operator": "Exists", "effect": "NoSchedule"}]),
        workload("patient", node, tolerations=[{**UNREACHABLE, "tolerationSeconds": 3600}]),
        workload("pinned", node, nodeName=node),
        workload("selected", node, nodeSelector={HOSTNAME: node}),
        workload("device", node, limits={DEVICE: "1"}),
        workload("recreate", node, spec={"strategy": {"type": "Recreate"}}),
        workload("host-path", node, volumes=[{"name": "data", "hostPath": {"path": "/tmp"}}]),
        workload("stateful", node, "StatefulSet", {"serviceName": "stateful"}),
        workload("guarded", node, priorityClassName="system-cluster-critical"),  # so it is the first to be deleted
    ]


def webhook_on(address):
    """Return a webhook that must allow the deletion of one pod, and does not answer."""
    rule = {"operations": ["DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}
    webhook = {
        "name": "guard.example.org",
        "clientConfig": {"url": f"https://{address}:9443/"},
        "rules": [rule],
        "objectSelector": {"matchLabels": {"case": "guarded"}},
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    kind = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"}
    return {**kind, "metadata": {"name": "guard"}, "webhooks": [webhook]}


async def add_device(kubectl, name):
    """Give a Node an extended resource, which its kubelet then makes allocatable. Raises LabError on a conflict."""
    node = await kubectl.get("node", name)
    node["status"]["capacity"][DEVICE] = "1"
    kubectl.machine.path("/run/tmp/node.json").write_text(json.dumps(node))
    await kubectl.run("replace", f"--raw=/api/v1/nodes/{name}/status", "--filename=/run/tmp/node.json")


async def until_equal(read, expected):
    async def compare():
        if (found := await read()) != expected:
            raise LabError(f"{read.__name__}: {found} instead of {expected}")

    await eventually(compare, TIMEOUT)


async def test_only_the_replaceable_pods_move_and_the_node_is_clean_after_its_return(forks):
    async with cluster_of(forks, 3, elects=False) as cluster:
        kubectl = cluster.kubectl
        lost = cluster.workers[0]

        async def cases(holds):
            pods = (await kubectl.get("pods", "--selector=case"))["items"]
            return {pod["metadata"]["labels"]["case"] for pod in pods if holds(pod)}

        async def running_there():
            return await cases(lambda pod: pod["status"]["phase"] == "Running" and pod["spec"]["nodeName"] == lost.name)

        async def running_elsewhere():
            return await cases(lambda pod: pod["status"]["phase"] == "Running" and pod["spec"]["nodeName"] != lost.name)

        async def terminating():
            return await cases(lambda pod: "deletionTimestamp" in pod["metadata"])

        async def taints():
            return {each["key"] for each in (await kubectl.get("node", lost.name))["spec"].get("taints", ())}

        async def explained():
            events = (await kubectl.get("events", "--field-selector=source=kairos-failover"))["items"]
            return {each["involvedObject"]["name"].partition("-")[0] for each in events}

        async def is_reported():
            doctor = await cluster.masters[0].machine.run("kairos", "doctor", "--json", check=False, timeout=TIMEOUT)
            return "pods-not-replaced" in doctor.stdout

        async def is_device_named():
            doctor = await cluster.masters[0].machine.run("kairos", "doctor", "--json", check=False, timeout=TIMEOUT)
            return f"default/device stops, because no other node that may run it has {DEVICE}" in doctor.stdout

        await eventually(lambda: add_device(kubectl, lost.name), TIMEOUT)
        address = (await lost.status())["me"]["address"]
        await kubectl.apply(*workloads(lost.name), webhook_on(address))
        await until_equal(running_there, REPLACED | KEPT)
        await until_equal(is_device_named, True)

        await lost.stop(signal.SIGTERM)
        await asyncio.sleep(40)  # its kubelet still reaches the API server through the VPN
        assert (await terminating(), await taints()) == (set(), set())

        await lost.machine.power_off()
        await until_equal(terminating, REPLACED)
        await until_equal(running_elsewhere, REPLACED - {"tolerant"})  # that one prefers the lost node in spite of all
        await until_equal(explained, {"node", *REPLACED})
        await until_equal(is_reported, True)
        await until_equal(taints, {"kairos.io/lost", "node.kubernetes.io/unreachable"})
        assert await terminating() == REPLACED
        await kubectl.run("delete", "validatingwebhookconfiguration", "guard")
        await until_equal(terminating, {*REPLACED, "guarded"})
        await until_equal(is_reported, False)

        await lost.machine.power_on()
        await lost.start()
        await until_equal(taints, set())
        await until_equal(terminating, {"finalizer"})
