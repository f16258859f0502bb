"""Failover with real agents and the fake k3s. test_lost_node.py checks it with real Kubernetes."""

import json

import pytest

from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Machine
from tests.system.real_cluster import are_ready

pytestmark = [pytest.mark.system, pytest.mark.timeout(400)]

TIMEOUT = 150.0
"""Seconds for one step. Kubernetes alone would keep a lost machine's pods for more than 300 s."""

PODS = "/api/v1/namespaces/default/pods"
REPLICA_SETS = "/apis/apps/v1/namespaces/default/replicasets"
REPLICA_SET = {"apiVersion": "apps/v1", "kind": "ReplicaSet"}


async def create(master: Machine, body: dict) -> None:
    master.path("/run/object.json").write_text(json.dumps(body))
    await master.run("k3s", "kubectl", "create", "-f", "/run/object.json")


async def listed(master: Machine, path: str) -> list[dict]:
    return json.loads((await master.run("k3s", "kubectl", "get", "--raw", path)).stdout)["items"]


@pytest.mark.smoke("failover")
async def test_only_the_pod_of_a_lost_worker_is_deleted(lab: Lab) -> None:
    install_engine(lab)
    network = Network.new(2)
    master = await lab.add("master")
    worker = await lab.add("worker")
    agents = [*await launch([master], network, role="master"), *await launch([worker], network)]
    await until(agents, are_ready, TIMEOUT, "a cluster")
    await create(master, {**REPLICA_SET, "metadata": {"name": "web"}, "spec": {}})
    [replica_set] = await listed(master, REPLICA_SETS)
    owner = {**REPLICA_SET, "name": "web", "uid": replica_set["metadata"]["uid"], "controller": True}
    for node in ("master", "worker"):  # the fake has no controllers
        metadata = {"name": f"web-{node}", "ownerReferences": [owner]}
        spec = {"nodeName": node, "containers": [{"name": "web", "image": "example.org/web"}]}
        await create(master, {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})

    async def has_pods(*expected: str) -> None:
        names = {pod["metadata"]["name"] for pod in await listed(master, PODS)}
        if names != set(expected):
            raise LabError(f"the pods are {names}")

    await has_pods("web-master", "web-worker")
    await worker.power_off()
    await eventually(lambda: has_pods("web-master"), TIMEOUT)
