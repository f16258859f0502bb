"""The test kit's fake of k3s' ServiceLB, on real Kubernetes."""

import json

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.service_lb import service_lb
from kairos_testing.lab import LabError
from tests.system.applications.test_applications import is_served, until_served
from tests.system.real_cluster import TIMEOUT, cluster_of

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.kubernetes, pytest.mark.timeout(1200)]


def balancer(name, port, **spec):
    spec = {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": port, "targetPort": 80}], **spec}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


async def until_with_address(kubectl, expected):
    async def check():
        services = (await kubectl.get("services"))["items"]
        names = {each["metadata"]["name"] for each in services if each["status"]["loadBalancer"].get("ingress")}
        if names != expected:
            raise LabError(f"these Services have an address: {names}")

    await eventually(check, TIMEOUT)


async def daemon_sets(kubectl):
    """Return the names of the Services that have a DaemonSet."""
    names = (await kubectl.run("get", "daemonsets", "--namespace=kube-system", "--output=name")).split()
    return {name.split("-")[1] for name in names if "/svclb-" in name}


async def test_host_ports_follow_the_load_balancer_services(forks):
    async with cluster_of(forks, 1, elects=False) as cluster:
        kubectl = cluster.kubectl
        address = cluster.masters[0].machine.ipv4
        allowed = await cluster.add_computer("allowed")
        neighbor = await cluster.add_computer("neighbor")
        async with service_lb(kubectl):
            await kubectl.apply(
                balancer("first", 5001),
                balancer("local", 5002, externalTrafficPolicy="Local"),
                balancer("limited", 5003, loadBalancerSourceRanges=[f"{allowed.ipv4}/32"]),
                balancer("foreign", 5004, loadBalancerClass="example.com/other"),
            )
            await until_with_address(kubectl, {"first", "local", "limited"})
            await until_served(neighbor, address, 5001)
            await until_served(neighbor, address, 5002)
            await until_served(allowed, address, 5003)
            assert not await is_served(neighbor, address, 5003)

            # The second Service on a port is pending until the first one gives it up.
            await kubectl.apply(balancer("second", 5001))
            pending = ("--for=condition=PodScheduled=false", "--selector=svccontroller.k3s.cattle.io/svcname=second")
            await eventually(lambda: kubectl.run("wait", "pods", "--namespace=kube-system", *pending), TIMEOUT)
            await until_with_address(kubectl, {"first", "local", "limited"})
            await kubectl.run("patch", "service", "first", "--patch", json.dumps({"spec": {"type": "NodePort"}}))
            await until_with_address(kubectl, {"second", "local", "limited"})

            await kubectl.apply(balancer("second", 5005))
            await kubectl.run("delete", "service", "local")
            await until_served(neighbor, address, 5005)
            for port in (5001, 5002):
                await until_served(neighbor, address, port, expected=False)
            assert await daemon_sets(kubectl) == {"second", "limited"}
        assert not await daemon_sets(kubectl)
