"""A restore of a real cluster keeps the pods that are in the backup, and stops the others before it replaces them."""

import asyncio
import itertools
import json
from functools import partial

import pytest
from kairos_failover import stop_delay

from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from tests.system.client.client import Client
from tests.system.real_cluster import TIMEOUT, cluster_of, kairos, kairos_with_plan, pods_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(2400),
]

LOG = "/var/lib/slow/log"
PODS = 3

SCRIPT = """
note() { echo "$(cut -d' ' -f1 /proc/uptime) $HOSTNAME $1" >>/slow/log; }
trap 'sleep 5; note stopped; exit' TERM
note started
while :; do sleep 1 & wait; done
"""
"""It needs more of its grace period than the two seconds that a kubelet gives to an unknown pod."""

DATA = "/var/lib/rancher/k3s"
OWN_SOCKET = "/run/own/containerd.sock"
OWN_CONTAINERD = f"""
sed -e s#/run/k3s/containerd#/run/own# -e s#{DATA}/agent/containerd#/var/lib/rancher/own# -e s/10010/10011/ \\
    {DATA}/agent/etc/containerd/config.toml >/run/own.toml
PATH={DATA}/data/current/bin:$PATH exec containerd --config=/run/own.toml
"""
IMPORT = f"""
for archive in {DATA}/agent/images/*.tar*; do
    zstd -dcf "$archive" | k3s ctr --address={OWN_SOCKET} --namespace=k8s.io images import -
done
"""


def slow_stateful_set():
    labels = {"app": "slow"}
    container = {
        "name": "slow",
        "image": BUSYBOX,
        "imagePullPolicy": "Never",
        "command": ["sh", "-c", SCRIPT],
        "volumeMounts": [{"name": "log", "mountPath": "/slow"}],
    }
    spread = {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway"}
    pod = {
        "containers": [container],
        "volumes": [{"name": "log", "hostPath": {"path": "/var/lib/slow", "type": "DirectoryOrCreate"}}],
        "topologySpreadConstraints": [{**spread, "labelSelector": {"matchLabels": labels}}],
    }
    spec = {
        "replicas": PODS,
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }
    return {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "slow"}, "spec": spec}


def histories(cluster):
    """Return the starts and the clean ends of each pod's name, on all machines, in the order of their times."""
    logs = (agent.machine.path(LOG) for agent in cluster.agents)
    lines = [line.split() for log in logs if log.exists() for line in log.read_text().splitlines()]
    lines.sort(key=lambda line: (line[1], float(line[0])))
    return [[event for *_, event in own] for _, own in itertools.groupby(lines, key=lambda line: line[1])]


async def until_rolled_out(kubectl):
    for name in ("statefulset/slow", "statefulset/sales", "deployment/storefront"):
        await kubectl.run("rollout", "status", name, timeout=TIMEOUT)


async def until_failover_is_done(kubectl):
    """In a new cluster, failover replaces the pods of CoreDNS and Traefik several times."""

    async def states():
        pods = (await kubectl.get("pods", "--namespace=kube-system"))["items"]
        return {pod["metadata"]["uid"]: pod["metadata"]["resourceVersion"] for pod in pods}

    async with asyncio.timeout(TIMEOUT):
        before = None
        while (now := await states()) != before:
            before = now
            await asyncio.sleep(stop_delay.SECONDS + 5)


@pytest.mark.parametrize("masters", [1, 3], ids=["one-master", "three-masters"])
async def test_no_pod_is_killed_or_runs_twice(forks, masters):
    async with cluster_of(forks, 3, masters) as cluster, pods_on_failure(cluster.kubectl):
        if cluster.distribution.engine != "k3s":
            pytest.skip("only k3s stops pods before a restore, and the plan says so")
        kubectl = cluster.kubectl
        await kubectl.apply(slow_stateful_set())
        client = await Client.of(cluster)
        await until_rolled_out(kubectl)
        await until_failover_is_done(kubectl)
        backup = json.loads(await kairos(cluster.laptop, "backup", "create", "--json"))["id"]
        restore = partial(kairos_with_plan, cluster.laptop, "restore", backup)

        async def restore_without_a_plan():  # no pod is newer than the backup, so the plan excuses no gap
            print(await restore())
            return ""

        await client.during(restore_without_a_plan)
        assert histories(cluster) == [["started"]] * PODS

        await kubectl.run("delete", "pods", "--selector=app in (slow, sales, storefront)", timeout=TIMEOUT)
        await until_rolled_out(kubectl)

        async def restore_and_look():
            output = await restore()
            assert histories(cluster) == [["started", "stopped", "started", "stopped", "started"]] * PODS
            return output

        await client.during(restore_and_look)


async def test_a_containerd_that_runs_outside_k3s_stops_the_newer_pods_first(forks):
    async with cluster_of(forks, 1) as cluster, pods_on_failure(cluster.kubectl):
        if cluster.distribution.engine != "k3s":
            pytest.skip("only k3s stops pods before a restore, and the plan says so")
        kubectl = cluster.kubectl
        machine = cluster.masters[0].machine
        containerd = await machine.start("sh", "-ec", OWN_CONTAINERD, log="containerd")

        async def import_images():
            assert containerd.is_running, containerd.last_lines()
            await machine.run("sh", "-ec", IMPORT, timeout=TIMEOUT)

        await eventually(import_images, TIMEOUT)
        change = f"k3s: {{args: [--container-runtime-endpoint={OWN_SOCKET}]}}"
        cluster.laptop.path("/run/change.yaml").write_text(change)
        print(await kairos_with_plan(cluster.laptop, "apply", "/run/change.yaml"))

        await kubectl.apply(slow_stateful_set())
        await kubectl.run("rollout", "status", "statefulset/slow", timeout=TIMEOUT)
        backup = json.loads(await kairos(cluster.laptop, "backup", "create", "--json"))["id"]
        await kubectl.run("delete", "pods", "--selector=app=slow", timeout=TIMEOUT)
        await kubectl.run("rollout", "status", "statefulset/slow", timeout=TIMEOUT)
        output = await kairos_with_plan(cluster.laptop, "restore", backup)
        print(output)
        assert "cannot stop" not in output
        assert histories(cluster) == [["started", "stopped", "started", "stopped", "started"]] * PODS
