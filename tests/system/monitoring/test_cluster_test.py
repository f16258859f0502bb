"""`kairos cluster test` on one real cluster, as a user without root: it passes, locates faults, and leaves nothing."""

import asyncio
import json
import os
import signal
import sys
import time
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from kairos_testing.agents import CONFIG
from kairos_testing.kubernetes.images import BUSYBOX, REPOSITORY
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.engines import distribution_with_addons, provide_ingress
from tests.system.real_cluster import KEY, TIMEOUT, cluster_of, kairos

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(2400),
]

AS_NOBODY = ("unshare", "--mount", "sh", str(Path(__file__).parents[1] / "as_nobody.sh"), "true", sys.base_prefix)
HOME = "/run/user"
USER = {"HOME": HOME, "XDG_RUNTIME_DIR": HOME, "KAIROS_OPERATOR_KEY": f"{HOME}/operator.key"}
COMMAND = (*AS_NOBODY, "kairos", "cluster", "test", f"--image={BUSYBOX}")
OWN = "--selector=app.kubernetes.io/managed-by=kairos-cluster-test"
IS_DEFAULT = "storageclass.kubernetes.io/is-default-class"


async def test_the_command_passes_on_a_healthy_cluster_and_locates_each_fault(forks):
    async with full_cluster(forks) as cluster:
        computer = await add_user(cluster)
        await two_tests_pass_at_once_with_a_tainted_node_and_a_class_that_retains(cluster, computer)
        await a_blocked_pair_and_a_path_that_drops_large_packets_are_located(cluster, computer)
        await dead_dns_a_broken_provisioner_and_a_stale_rule_are_located(cluster, computer)
        await an_interrupted_test_deletes_its_objects_and_those_of_a_killed_test(cluster, computer)
        await a_node_that_fails_during_a_test_and_a_missing_image_are_named(cluster, computer)


@asynccontextmanager
async def full_cluster(forks):
    distribution = await distribution_with_addons()
    private = {"apps": {"private": True}}
    async with cluster_of(forks, 3, distribution=distribution, elects=False, p2p=private) as cluster:
        await provide_ingress(distribution, cluster.kubectl)
        yield cluster


async def add_user(cluster):
    """Return a computer on which a user has the cluster's file and the operator key, and a bridge without root."""
    computer = await cluster.lab.add("computer")
    computer.path(HOME).mkdir(mode=0o700, exist_ok=True)
    for name, source in (("kairos.yaml", CONFIG), ("operator.key", KEY["KAIROS_OPERATOR_KEY"])):
        computer.path(f"{HOME}/{name}").touch(0o600)
        computer.path(f"{HOME}/{name}").write_bytes(cluster.laptop.path(source).read_bytes())
    await computer.run("chown", "-R", "65534", HOME)
    await computer.start(*AS_NOBODY, "kairos", "bridge", "--config", f"{HOME}/kairos.yaml", env=USER)
    await eventually(lambda: computer.run(*AS_NOBODY, "kairos", "get-kubeconfig", env=USER, timeout=TIMEOUT), TIMEOUT)
    return computer


async def run_test(computer, *options):
    output = await computer.run(*COMMAND, "--json", *options, env=USER, check=False, timeout=2 * TIMEOUT)
    print(output.stderr, output.stdout)
    report = json.loads(output.stdout)
    assert output.code == (0 if report["passed"] else 1)
    return report


async def start_test(computer, log, until):
    process = await computer.start(*COMMAND, env=USER, log=log)
    while until not in process.last_lines():
        assert process.is_running, process.last_lines()
        await asyncio.sleep(0.2)
    return process


def places(report):
    return [(each["check"], each["nodes"]) for each in report["failures"]]


def names(*agents):
    return sorted(agent.name for agent in agents)


async def require_nothing_left(cluster):
    left = (await cluster.kubectl.run("get", "namespaces,persistentvolumes", "--output=name")).split()
    left = [name for name in left if name.startswith(("persistentvolume/", "namespace/kairos-test-"))]
    for agent in cluster.agents:
        for directory in ("/opt/local-path", "/var/lib/rancher/k3s/storage"):
            left += agent.machine.path(directory).glob("pvc-*")
    if left:
        raise LabError(f"the test has left {left}")


@asynccontextmanager
async def default_class(kubectl, **fields):
    usual = await kubectl.get("storageclass", "local-path")
    await kubectl.run("annotate", "--overwrite", "storageclass", "local-path", f"{IS_DEFAULT}=false")
    await kubectl.apply({**usual, "metadata": {"name": "other", "annotations": {IS_DEFAULT: "true"}}, **fields})
    try:
        yield
    finally:
        await kubectl.run("delete", "storageclass", "other")
        await kubectl.run("annotate", "--overwrite", "storageclass", "local-path", f"{IS_DEFAULT}=true")


@asynccontextmanager
async def firewall(agent, chain):
    await agent.machine.run("nft", f"table ip fault {{ chain fault {{ {chain}; }}; }}")
    try:
        yield
    finally:
        await agent.machine.run("nft", "delete table ip fault")


async def pod_range(cluster, agent):
    return (await cluster.kubectl.get("node", agent.name))["spec"]["podCIDR"]


async def two_tests_pass_at_once_with_a_tainted_node_and_a_class_that_retains(cluster, computer):
    kubectl, tainted = cluster.kubectl, cluster.workers[0].name
    await kubectl.run("cordon", tainted)
    await kubectl.run("taint", "--overwrite", "node", tainted, "dedicated=gpu:NoSchedule")
    async with default_class(kubectl, reclaimPolicy="Retain"):
        as_text = computer.run(*COMMAND, "--timeout=5m", env=USER, check=False, timeout=2 * TIMEOUT)
        began = time.monotonic()
        report, output = await asyncio.gather(run_test(computer, "--timeout=5m"), as_text)
        print(f"Two tests at once took {time.monotonic() - began:.0f} s")
    await kubectl.run("uncordon", tainted)
    await kubectl.run("taint", "node", tainted, "dedicated-")
    assert (report["failures"], report["skipped"]) == ([], {})
    assert sorted(each.pop("storage") for each in report["nodes"].values()) == ["passed", "skipped", "skipped"]
    assert {result for each in report["nodes"].values() for result in each.values()} == {"passed"}
    assert output.code == 0, output
    assert [tainted, *["ok"] * 6, "-"] in [line.split() for line in output.stdout.splitlines()]
    await require_nothing_left(cluster)


async def a_blocked_pair_and_a_path_that_drops_large_packets_are_located(cluster, computer):
    master, first, second = cluster.agents
    blocked = f"ip saddr {await pod_range(cluster, second)} drop"
    narrow = f"ip saddr {await pod_range(cluster, master)} meta length > 1000 drop"
    async with firewall(first, f"type filter hook forward priority -10; {blocked}; {narrow}"):
        report = await run_test(computer)
    assert places(report)[:2] == [("network", names(first, second)), ("mtu", names(master, first))]
    # A Service chooses a pod at random, which may be behind the blocked path.
    assert {each["remedy"] for each in report["failures"][2:]} <= {"Fix the network between the nodes first"}


async def dead_dns_a_broken_provisioner_and_a_stale_rule_are_located(cluster, computer):
    kubectl, worker = cluster.kubectl, cluster.workers[0]
    former_pod = (await pod_range(cluster, worker)).replace(".0/24", ".250")
    stale = f"type nat hook prerouting priority -101; ip daddr {worker.machine.ipv4} tcp dport 80 dnat to {former_pod}"
    scale = ("scale", "--namespace=kube-system", "deployment/coredns")
    await kubectl.run(*scale, "--replicas=0")
    await kubectl.run("delete", "pods", "--namespace=kube-system", "--selector=k8s-app=kube-dns", timeout=TIMEOUT)
    async with firewall(worker, stale), default_class(kubectl, provisioner="example.org/missing"):
        report = await run_test(computer, "--timeout=45s")
    await kubectl.run(*scale, "--replicas=1")
    assert places(report)[:2] == [("dns", names(*cluster.agents)), ("ingress", [worker.name])]
    dns, ingress, storage = report["failures"]
    assert "coredns" in await kubectl.run(*dns["remedy"].partition(": kubectl ")[2].split())
    assert f"port 80 of {worker.machine.ipv4}, but" in ingress["message"]
    assert "example.org/missing" in storage["message"]
    assert len(storage["nodes"]) == 1
    await require_nothing_left(cluster)


async def an_interrupted_test_deletes_its_objects_and_those_of_a_killed_test(cluster, computer):
    kubectl = cluster.kubectl
    async with default_class(kubectl, reclaimPolicy="Retain"):
        killed = await start_test(computer, "killed", until="Testing the network")
        await asyncio.sleep(1)
        await killed.kill()
        await kubectl.run("annotate", "--overwrite", "namespaces", OWN, "kairos.io/lifetime-seconds=0")
        await eventually(lambda: kubectl.run("get", "pv", "--output=jsonpath={.items[0].kind}"), TIMEOUT)
        assert "kairos-test" not in await kairos(cluster.laptop, "status", "--json")
        interrupted = await start_test(computer, "interrupted", until="Testing the network")
        await asyncio.sleep(1)
        os.kill(await interrupted.pid(), signal.SIGINT)
        assert await interrupted.wait(TIMEOUT) == 1
    assert "which an earlier test has left" in interrupted.log.read_text()
    assert "Warning" not in interrupted.log.read_text()
    await eventually(lambda: require_nothing_left(cluster), 60)  # a test does not wait for the objects of another
    assert "kairos-test" not in await kairos(cluster.laptop, "volume", "list", "--json")


async def a_node_that_fails_during_a_test_and_a_missing_image_are_named(cluster, computer):
    *others, lost = cluster.agents
    await lost.machine.run("ip", "link", "set", "eth0", "down")
    report = await run_test(computer, f"--image={REPOSITORY}/missing:1", "--timeout=30s")
    remedies = {node: each["remedy"] for each in report["failures"] for node in each["nodes"]}
    assert {check for check, _ in places(report)} == {"pod"}
    assert remedies[lost.name].endswith(f"kairos doctor {lost.name}")
    assert all("--image" in remedies[agent.name] for agent in others)
    await require_nothing_left(cluster)
