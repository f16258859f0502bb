"""k3s hangs on a worker whose agent keeps running."""

import json

import pytest

from kairos_testing.fleets import LabFleet
from kairos_testing.k3s.kubeconfig import Administrator
from kairos_testing.lifecycle.adapter import processes
from kairos_testing.webhook import Webhook
from tests.system.failover.test_lost_node import until_equal

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1200)]

PODS = "/api/v1/namespaces/default/pods"


async def test_a_hung_k3s_loses_its_pods_and_is_reported_as_failed(lab):
    hook = await Webhook.start(await lab.add("outside"))
    fleet = await LabFleet.create(lab)
    for number in (1, 2):
        await (await fleet.add(f"node-{number}", vpn={"create": False, "use": False})).start()
    await fleet.wait_until_ready()
    master, worker = (each.machine for each in fleet.nodes)
    await fleet.kairos("notify", "add", hook.url, "--format", "json")
    administrator = Administrator.read(master.path("/etc/rancher/k3s/k3s.yaml"))

    async def ask(method, path, body=None):
        return json.loads((await master.call(lambda: administrator.ask(method, path, body)))[1])

    async def pods():
        return len((await ask("GET", PODS))["items"])

    async def reported():
        return {problem["code"] for message in hook.messages()[1:] for problem in message["problems"]}

    kind = {"apiVersion": "apps/v1", "kind": "ReplicaSet"}
    replica_set = {**kind, "metadata": {"name": "web"}, "spec": {}}
    made = await ask("POST", "/apis/apps/v1/namespaces/default/replicasets", replica_set)
    owner = {**kind, "name": "web", "uid": made["metadata"]["uid"], "controller": True}
    metadata = {"name": "web", "ownerReferences": [owner]}
    await ask("POST", PODS, {"kind": "Pod", "metadata": metadata, "spec": {"nodeName": worker.name}})
    assert await pods() == 1

    hung = " ".join(path.name for path, line in processes(worker) if "k3s" in line and " agent" in line)
    await worker.run("sh", "-c", f"kill -STOP {hung}")
    await until_equal(pods, 0)
    await until_equal(reported, {"kubernetes-failed"})
    await worker.run("kairos", "engine", "restart", timeout=300)
    await fleet.wait_until_ready()
