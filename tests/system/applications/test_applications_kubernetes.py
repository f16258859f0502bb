"""A master's answers about workloads agree with the real scheduler and the real kubelet."""

import asyncio
import json

import pytest

from kairos_app.api.client import ApiClient
from kairos_testing.agents import SOCKET
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.volumes import claim_object, volume_object
from tests.system.real_cluster import TIMEOUT, cluster_of

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1800)]

HOST = "kubernetes.io/hostname"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
SLEEP = ["sh", "-c", "trap exit TERM; sleep 9999 & wait"]


def container(name="main", **fields):
    return {"name": name, "image": BUSYBOX, "imagePullPolicy": "Never", "command": SLEEP, **fields}


def template(app, main=None, **spec):
    spec = {"containers": [container(**main or {})], "terminationGracePeriodSeconds": 1, **spec}
    return {"metadata": {"labels": {"app": app}}, "spec": spec}


def pod(name, pod_template):
    return {"apiVersion": "v1", "kind": "Pod", **pod_template, "metadata": {**pod_template["metadata"], "name": name}}


def with_claim(kind, name, pod_template, node, *, replicas=1, path="/var/lib"):
    """Return a workload, its claim, and a volume on a node."""
    spec = pod_template["spec"] | {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]}
    spec["containers"] = [
        each | {"volumeMounts": [{"name": "data", "mountPath": "/data"}]} for each in spec["containers"]
    ]
    selector = {"matchLabels": pod_template["metadata"]["labels"]}
    spec = {"replicas": replicas, "selector": selector, "template": pod_template | {"spec": spec}}
    workload = {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    return volume_object(name, node, path), claim_object(name, storageClassName=""), workload


def near(kind, app, key=HOST):
    return {kind: {REQUIRED: [{"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": key}]}}


def requesting(**requests):
    return {"resources": {"requests": requests}}


async def ask(cluster, claim, **query):
    """Return the master's answer, once it knows the claim."""
    api = ApiClient(f"unix://{cluster.masters[0].machine.path(SOCKET)}")
    answer = json.loads(await asyncio.to_thread(api.text, "volumes", query={"claim": f"default/{claim}", **query}))
    if not answer["volumes"]:
        raise LabError(f"the master does not know the claim {claim}")
    return answer


async def is_scheduled(cluster, pod_template, node):
    """Let the real scheduler try one node."""
    rule = {"key": "metadata.name", "operator": "In", "values": [node]}
    spec = pod_template["spec"]
    affinity = {
        **spec.get("affinity", {}),
        "nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{"matchFields": [rule]}]}},
    }
    await cluster.kubectl.apply(pod("trial", pod_template | {"spec": spec | {"affinity": affinity}}))

    async def verdict():
        for each in (await cluster.kubectl.get("pod", "trial"))["status"].get("conditions", ()):
            if each["type"] == "PodScheduled":
                return each["status"] == "True"
        raise LabError("the scheduler has not seen the pod")

    found = await eventually(verdict, TIMEOUT)
    await cluster.kubectl.run("delete", "pod", "trial", "--force", "--grace-period=0")
    return found


async def check_placement(cluster):
    kubectl = cluster.kubectl
    first, second = (each.name for each in cluster.workers)
    cpus = int((await kubectl.get("node", first))["status"]["allocatable"]["cpu"])
    await kubectl.run("label", "node", first, second, "zone=east")
    await kubectl.run("label", "node", second, "disk=ssd")
    await kubectl.run("taint", "node", cluster.masters[0].name, "reserved=yes:NoSchedule")
    port = {"ports": [{"containerPort": 8123}]}
    large = requesting(cpu=f"{cpus * 1000 - 800}m")
    neighbor = template(
        "neighbor", large | port, nodeName=first, hostNetwork=True, affinity=near("podAntiAffinity", "shy")
    )
    await kubectl.apply(pod("neighbor", neighbor))
    tolerant = [{"operator": "Exists"}]
    sidecar = container("sidecar", restartPolicy="Always", **requesting(cpu="400m"))
    cases = {
        "plain": template("plain"),
        "selector": template("selector", nodeSelector={"disk": "ssd"}),
        "cpu": template("cpu", requesting(cpu="800m")),
        "limit": template("limit", {"resources": {"limits": {"cpu": "800m"}}}),
        "sidecar": template("sidecar", requesting(cpu="400m"), initContainers=[sidecar]),
        "init": template("init", requesting(cpu="400m"), initContainers=[container("init", **requesting(cpu="400m"))]),
        "memory": template("memory", requesting(memory="1Pi")),
        "port": template("port", port, hostNetwork=True),
        "apart": template("apart", affinity=near("podAntiAffinity", "neighbor", "zone"), tolerations=tolerant),
        "shy": template("shy"),
        "close": template("close", affinity=near("podAffinity", "neighbor")),
        "pioneer": template("pioneer", affinity=near("podAffinity", "pioneer", "zone"), tolerations=tolerant),
    }
    await kubectl.apply(
        *(it for name in cases for it in with_claim("Deployment", name, cases[name], first, replicas=0))
    )
    outcomes = set()
    for name, pod_template in cases.items():
        nodes = (await eventually(lambda name=name: ask(cluster, name), TIMEOUT))["nodes"]
        real = {each.name: await is_scheduled(cluster, pod_template, each.name) for each in cluster.agents}
        assert {each["node"]: each["suits_pods"] for each in nodes} == real, (name, nodes)
        outcomes.add(tuple(real.values()))
    assert len(outcomes) == 5, "the cases do not differ as intended"
    await kubectl.run("delete", "pod", "neighbor")

    # The pod has no room for a second one of its kind, but its replacement has.
    await kubectl.apply(
        *with_claim("StatefulSet", "db", template("db", large, affinity=near("podAntiAffinity", "db")), first)
    )
    await until_pods(cluster, "db", lambda pods: pods["is_ready"])
    await kubectl.run("cordon", second)
    why = {each["node"]: each["why"] for each in (await ask(cluster, "db"))["nodes"]}
    assert (why[first], why[second]) == ("", "StatefulSet default/db: the node is cordoned")
    await kubectl.run("uncordon", second)


async def until_pods(cluster, claim, holds):
    async def check():
        if not holds(pods := (await ask(cluster, claim, pods="1", cached="1"))["pods"]):
            raise LabError(f"the pods of {claim} are not as expected: {pods}")
        return pods

    return await eventually(check, TIMEOUT)


async def check_readiness(cluster):
    node = cluster.workers[1].name
    secret = {"envFrom": [{"secretRef": {"name": "missing"}}]}
    probe = {"readinessProbe": {"exec": {"command": ["false"]}, "periodSeconds": 1}}
    cases = {
        "Insufficient memory": with_claim("Deployment", "large", template("large", requesting(memory="1Pi")), node),
        "ErrImageNeverPull": with_claim("Deployment", "image", template("image", {"image": "missing:1"}), node),
        "CreateContainerConfigError": with_claim("Deployment", "secret", template("secret", secret), node),
        "CrashLoopBackOff": with_claim("Deployment", "crash", template("crash", {"command": ["false"]}), node),
        "FailedMount": with_claim("Deployment", "mount", template("mount"), node, path="/missing"),
        'serviceaccount "a" not found': with_claim("Deployment", "a", template("a", serviceAccountName="a"), node),
        'serviceaccount "b" not found': with_claim("StatefulSet", "b", template("b", serviceAccountName="b"), node),
    }
    await cluster.kubectl.apply(*with_claim("Deployment", "probe", template("probe", probe), node))
    await cluster.kubectl.apply(*(item for items in cases.values() for item in items))
    for words, (volume, _, _) in cases.items():
        name = volume["metadata"]["name"]
        pods = await until_pods(cluster, name, lambda pods, words=words: words in pods["reason"])
        assert (pods["is_ready"], pods["is_stuck"], pods["is_scheduled"]) == (
            False,
            True,
            name not in ("large", "a", "b"),
        )
    pods = await until_pods(cluster, "probe", lambda pods: "Readiness probe failed" in pods["reason"])
    assert (pods["is_ready"], pods["is_stuck"], pods["is_scheduled"]) == (False, False, True)


async def test_placement_and_readiness_agree_with_kubernetes(forks):
    async with cluster_of(forks, 3, elects=False, p2p={"volumes": {"enable": False}}) as cluster:
        await check_placement(cluster)
        await check_readiness(cluster)
