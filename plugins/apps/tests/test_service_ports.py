"""The findings on reserved ports, with the fake API server. The admission policies run on real Kubernetes."""

import asyncio
from contextlib import suppress
from ipaddress import IPv4Network

import pytest
from kairos_apps.controller_jobs import _keep_list_for_0_9
from kairos_apps.service_ports import ServicePorts

from kairos_core import EngineState, Inbound, SecretStr
from kairos_core.interfaces.job import ClosedPorts, ClusterInfo, ReservedPort
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.jobs import FakeJobHost
from tests.kubernetes.without_tls import api_server

POLICY = "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy"


def service(key, kind, ports, **spec):
    namespace, _, name = key.partition("/")
    spec |= {"type": kind, "ports": [{"port": port, "nodePort": node_port} for port, node_port in ports.items()]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": namespace}, "spec": spec}


@pytest.fixture
def host(tmp_path):
    async def closed_ports():
        return ClosedPorts(interface="kairos0", inbound=Inbound())

    made = FakeJobHost(tmp_path)
    made.cluster = ClusterInfo(id="a", generation=1, masters=frozenset([made.me.peer]))
    made.engine_state = EngineState.READY
    made.closed_ports = closed_ports
    made.reserved_ports = lambda: [
        ReservedPort("376/tcp", "pushed images"),
        ReservedPort("53/tcp", "DNS", is_only_in_vpn=True),
    ]
    return made


async def test_a_master_names_the_services_that_list_a_port_of_the_nodes(host, tmp_path):
    async def until(holds):
        async with asyncio.timeout(60):
            while not holds():  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    with api_server(tmp_path) as kubeconfig:
        host.kubeconfig = SecretStr(kubeconfig)
        api = KubernetesClient(kubeconfig, "user")
        await api.create(service("default/registry", "LoadBalancer", {376: 31000}))
        await api.create(service("default/pihole", "LoadBalancer", {53: 31001}))
        await api.create(service("default/own", "ClusterIP", {6443: 0}, externalIPs=["192.168.1.200"]))
        await api.create(service("default/api", "ClusterIP", {6443: 0}, externalIPs=["10.1.0.2"]))
        master = ServicePorts(host, IPv4Network("10.1.0.0/24"))
        task = asyncio.create_task(master.run())
        try:
            await until(lambda: master.findings)
            assert [each.message for each in master.findings] == [
                "the Service default/api cannot have port 6443: the nodes need it for Kubernetes"
            ]
            metadata = {"name": "svclb-registry-1", "namespace": "kube-system"}
            await api.create({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": metadata})
            await until(lambda: len(master.findings) > 1)
            assert [each.message for each in master.findings[1:]] == [
                "the Service default/registry cannot have port 376: the nodes need it for pushed images"
            ]
            status = {"loadBalancer": {"ingress": [{"ip": "10.1.0.2"}]}}
            for name, ranges in (("wide", ["fd00::/8", " 10.0.0.0/8"]), ("with-ranges", ["192.168.1.0/24"])):
                item = service(f"default/{name}", "LoadBalancer", {53: 31002}, loadBalancerSourceRanges=ranges)
                await api.create({**item, "status": status})
            await until(lambda: len(master.findings) > 2)
            assert [each.remedy for each in master.findings[2:]] == [
                "Add 10.1.0.0/24 to them: kubectl edit service with-ranges -n default"
            ]
            reserved = (await api.get(POLICY, "", "kairos-host-ports"))["spec"]["variables"][0]["expression"]
            assert '"TCP port 376"' in reserved
            assert '"TCP port 53"' not in reserved
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task


@pytest.mark.parametrize("last", [None, {"open": [31002]}])
def test_machines_of_the_last_release_keep_their_list_of_node_ports_or_get_an_empty_one(host, last):
    host.publish("service-ports", last)
    _keep_list_for_0_9(host)
    assert host.published("service-ports")[host.me.peer] == {"open": [31002] if last else [], "is_stale": True}


async def test_a_controller_that_has_failed_watches_again(host, tmp_path, monkeypatch):
    def conflicting(name):
        return service(f"default/{name}", "ClusterIP", {6443: 0}, externalIPs=["10.1.0.2"])

    async def until_findings(count):
        async with asyncio.timeout(60):
            while len(master.findings) != count:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    with api_server(tmp_path) as kubeconfig:
        host.kubeconfig = SecretStr(kubeconfig)
        api = KubernetesClient(kubeconfig, "user")
        await api.create(conflicting("first"))
        master = ServicePorts(host, IPv4Network("10.1.0.0/24"))
        task = asyncio.create_task(master.run())
        await until_findings(1)
        with monkeypatch.context() as patch:
            patch.setattr(master, "reconcile", None)
            await api.create(conflicting("second"))
            with pytest.RaisesGroup(TypeError):
                await task

        task = asyncio.create_task(master.run())
        try:
            await api.create(conflicting("third"))
            await until_findings(3)
        finally:
            task.cancel()
            await asyncio.wait({task})
