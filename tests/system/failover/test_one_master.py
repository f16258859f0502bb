"""One master and two workers of a real Kubernetes survive hung programs, and the loss of either side."""

import asyncio

import pytest

from kairos_testing.agents import until
from kairos_testing.kubernetes.kubectl import is_ready
from kairos_testing.lifecycle.adapter import processes
from tests.system.failover.test_failover_spreading import SYSTEM, until_notes
from tests.system.failover.test_lost_node import until_equal, workload
from tests.system.real_cluster import TIMEOUT, are_ready, cluster_of

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(2400)]

DNS = "k8s-app=kube-dns"

SOONER_THAN_KUBERNETES = 280
"""Seconds in which Kubernetes itself evicts no pod."""


async def until_ready_on(cluster, selector, agents):
    async def nodes():
        pods = (await cluster.kubectl.get("pods", "--all-namespaces", f"--selector={selector}"))["items"]
        return {pod["spec"]["nodeName"] for pod in pods if is_ready(pod) and "deletionTimestamp" not in pod["metadata"]}

    async with asyncio.timeout(SOONER_THAN_KUBERNETES):
        await until_equal(nodes, {agent.name for agent in agents})


async def send_signal(name, agent, program):
    found = [path.name for path, line in processes(agent.machine) if line.partition(" ")[0].endswith(program)]
    await agent.machine.run("sh", "-c", f"kill -{name} {' '.join(found)}")


async def check_hung_programs(cluster):
    """Without its runtime, a kubelet still renews its Lease. Without its kubelet, a master is not ready."""
    [master] = cluster.masters
    worker, healthy = cluster.workers
    hung = ((master, "kubelet"), (worker, "containerd"))
    await cluster.kubectl.apply(*(workload(program, agent.name) for agent, program in hung))
    await until_ready_on(cluster, "case", [master, worker])
    for agent, program in hung:
        await send_signal("STOP", agent, program)
    await until_ready_on(cluster, "case", [healthy])
    await until([master, worker], lambda seen: all(it["me"]["engine"] == "failed" for it in seen), TIMEOUT, "failures")
    for agent, program in hung:
        await send_signal("CONT", agent, program)
    await until([master, worker], are_ready, TIMEOUT, "Kubernetes is ready")


async def check_loss_of_master(cluster):
    [master] = cluster.masters
    await until_ready_on(cluster, DNS, cluster.workers)
    notes = await until_notes(cluster.laptop, lambda notes: "loss-breaks-service" in notes)
    assert notes["loss-breaks-service"]["subject"] == "default/web"
    server = (await cluster.kubectl.get("service", "kube-dns", SYSTEM))["spec"]["clusterIP"]
    lookup = ("busybox", "nslookup", "-type=a", "-retry=1", "web.default.svc.cluster.local", server)
    await master.machine.power_off()
    for worker in cluster.workers * 10:
        await worker.machine.run(*lookup)
    await master.machine.power_on()
    await master.start()
    await until([master], are_ready, TIMEOUT, "Kubernetes is ready")


async def test_pods_leave_hung_nodes_and_dns_outlives_the_master_or_all_workers(forks):
    async with cluster_of(forks, 3, elects=False) as cluster:
        await until_ready_on(cluster, DNS, cluster.workers)
        await check_hung_programs(cluster)
        await check_loss_of_master(cluster)
        await asyncio.gather(*(worker.machine.power_off() for worker in cluster.workers))
        await until_ready_on(cluster, DNS, cluster.masters)
