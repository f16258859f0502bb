"""`kairos upgrade kubernetes` with real Kubernetes."""

import asyncio
import sys
import time
from itertools import pairwise
from pathlib import Path

import pytest

from kairos_testing.kubernetes import selected_distribution
from kairos_testing.kubernetes.distribution import OLDER, VERSION, fetch_older_kubernetes
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.real_cluster import KEY, TIMEOUT, cluster_of

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(3000)]

PROBER = str(Path(__file__).with_name("prober.py"))
LONGEST_GAP = 5.0


async def upgrade(cluster):
    newer = await asyncio.to_thread(selected_distribution)
    words = ("upgrade", "kubernetes", newer.version, "--from", str(newer.directory), "--yes")
    command = await cluster.laptop.start("kairos", *words, env=KEY, log="upgrade")
    return await command.wait(2000), command.log.read_text()


async def deploy_shop(cluster, replicas, min_available):
    """Run a web server on the masters, with a disruption budget, and return the address of its Service."""
    labels, metadata = {"app": "shop"}, {"name": "shop"}
    container = {
        "name": "shop",
        "image": BUSYBOX,
        "imagePullPolicy": "Never",
        "command": ["sh", "-c", "mkdir /www; echo open >/www/index.html; trap exit TERM; httpd -f -h /www & wait"],
        "resources": {"requests": {"cpu": "250m"}},
        "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 1},
        "lifecycle": {"preStop": {"sleep": {"seconds": 2}}},
    }
    pod = {"containers": [container], "nodeSelector": {"node-role.kubernetes.io/control-plane": ""}}
    selector = {"selector": {"matchLabels": labels}}
    specs = {
        ("apps/v1", "Deployment"): {"replicas": replicas, "template": {"metadata": {"labels": labels}, "spec": pod}},
        ("policy/v1", "PodDisruptionBudget"): {"minAvailable": min_available},
        ("v1", "Service"): {"selector": labels, "ports": [{"port": 80}]},
    }
    await cluster.kubectl.apply(
        *({"apiVersion": v, "kind": k, "metadata": metadata, "spec": selector | spec} for (v, k), spec in specs.items())
    )
    await cluster.kubectl.run("rollout", "status", "deployment/shop", timeout=TIMEOUT)
    return (await cluster.kubectl.get("service", "shop"))["spec"]["clusterIP"]


async def versions(cluster):
    """Return the kubelet version of each node, after checking that no node is cordoned."""
    nodes = (await cluster.kubectl.get("nodes"))["items"]
    if cordoned := [node["metadata"]["name"] for node in nodes if node["spec"].get("unschedulable")]:
        raise LabError(f"cordoned: {cordoned}")
    return {node["metadata"]["name"]: node["status"]["nodeInfo"]["kubeletVersion"] for node in nodes}


async def api_version(master):
    options = ("--kubeconfig=/etc/kubernetes/admin.conf", "--raw=/version")
    return (await master.machine.run("kubectl", "get", *options)).stdout


def longest_gap(prober, began, ended):
    times = [float(line) for line in prober.log.read_text().split()]
    return max(b - a for a, b in pairwise([began, *(each for each in times if began < each < ended), ended]))


async def test_one_command_upgrades_kubernetes_on_three_masters_without_api_downtime(forks):
    distribution = await asyncio.to_thread(fetch_older_kubernetes)
    async with cluster_of(forks, 4, masters=3, distribution=distribution) as cluster:
        [worker] = cluster.workers
        await worker.machine.power_off()
        address = await deploy_shop(cluster, replicas=3, min_available=2)
        for master in cluster.masters:
            assert f"v{OLDER}" in await api_version(master)
        probers = {
            f"the Service from {each.name}": await each.machine.start(sys.executable, PROBER, f"http://{address}/")
            for each in cluster.masters
        }
        path = "/api/v1/namespaces/default"
        probers["the API"] = await cluster.laptop.start(sys.executable, PROBER, path, cluster.kubectl.kubeconfig)

        async def is_ready_to_begin():
            if not all(each.log.read_text() for each in probers.values()):
                raise LabError("a prober has had no answer")

        await eventually(is_ready_to_begin, TIMEOUT)
        began = time.monotonic()
        code, output = await upgrade(cluster)
        assert code == 0, output
        assert f"not changed yet: {worker.name}" in output
        assert await versions(cluster) == {worker.name: f"v{OLDER}"} | {m.name: f"v{VERSION}" for m in cluster.masters}
        for master in cluster.masters:
            assert f"v{VERSION}" in await api_version(master)

        await worker.machine.power_on()
        await worker.start()

        async def has_caught_up():
            if (await versions(cluster))[worker.name] != f"v{VERSION}":
                raise LabError("the worker still has the old version")

        await eventually(has_caught_up, TIMEOUT)
        await cluster.until_working()
        gaps = {name: round(longest_gap(prober, began, time.monotonic()), 1) for name, prober in probers.items()}
        print("Longest gaps in seconds:", gaps)
        assert max(gaps.values()) <= LONGEST_GAP, gaps


async def test_a_disruption_budget_that_blocks_a_drain_halts_the_upgrade_and_names_the_pod(forks):
    distribution = await asyncio.to_thread(fetch_older_kubernetes)
    async with cluster_of(forks, 2, distribution=distribution) as cluster:
        await deploy_shop(cluster, replicas=1, min_available=1)
        [pod] = (await cluster.kubectl.get("pods", "--selector=app=shop"))["items"]
        code, output = await upgrade(cluster)
        assert code == 1
        assert "the rollout has halted" in output
        assert pod["metadata"]["name"] in output
        assert "disruption budget" in output
        assert set((await versions(cluster)).values()) == {f"v{OLDER}"}
