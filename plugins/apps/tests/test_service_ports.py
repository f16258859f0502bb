"""The list of open ports and the findings, with the fake API server. The admission policies run on real Kubernetes."""

import asyncio
from contextlib import suppress
from ipaddress import IPv4Network

import msgpack
import pytest
from kairos_apps.listing import SERVICE_PORTS
from kairos_apps.service_ports import MAX_OPEN, ServicePorts, entry_for, limit_findings, read_service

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


def entry(*items):
    services = {"{namespace}/{name}".format(**each["metadata"]): read_service(each) for each in items}
    return entry_for({key: each for key, each in services.items() if each})


SERVICES = (
    service("default/db", "LoadBalancer", {5432: 31000}),
    service("default/closed", "LoadBalancer", {5433: 0}),
    service("default/other", "LoadBalancer", {5434: 31001}, loadBalancerClass="example.com/other"),
    service("default/game", "NodePort", {25565: 31002, 443: 31003}),
    service("default/inner", "ClusterIP", {22: 0}),
    service("kube-system/traefik", "LoadBalancer", {80: 31004, 443: 31005}),
)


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


def test_only_the_type_node_port_stays_open():
    assert entry(*SERVICES) == {"open": [31002]}


def test_the_node_port_that_kairos_creates_for_a_shared_service_stays_private():
    shared = service("default/db-share-3f9a0c1d", "NodePort", {5432: 31006})
    assert entry(shared) == {"open": [31006]}
    shared["metadata"]["labels"] = {"app.kubernetes.io/managed-by": "kairos-shares"}
    assert entry(shared) == {"open": []}


def test_the_largest_list_fits_into_a_ledger_entry():
    ports = {number: number for number in range(30000, 34000)}
    largest = entry(service("default/all", "NodePort", ports))
    assert set(range(30000, 32768)) <= set(largest["open"])
    assert len(msgpack.packb(largest)) < 16_000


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

            # The nodes prefer the list of a master that can still read the Services.
            assert "is_stale" not in host.published(SERVICE_PORTS)[host.me.peer]
            host.kubeconfig = None
            await api.create(service("default/game", "NodePort", {25565: 31003}))
            await until(lambda: "is_stale" in host.published(SERVICE_PORTS)[host.me.peer])
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task


@pytest.mark.parametrize(("ranges", "open_ports"), [(["unreadable"], [31002]), ([], [31009])])
async def test_a_service_that_is_unreadable_at_the_start_keeps_its_open_port(host, tmp_path, ranges, open_ports):
    host.publish(SERVICE_PORTS, {"open": [31000, 31002], "is_stale": True})
    with api_server(tmp_path) as kubeconfig:
        host.kubeconfig = SecretStr(kubeconfig)
        api = KubernetesClient(kubeconfig, "user")
        await api.create(service("default/game", "NodePort", {25565: 31009}, loadBalancerSourceRanges=ranges))
        await api.create(service("default/db", "LoadBalancer", {5432: 31000}))
        task = asyncio.create_task(ServicePorts(host, IPv4Network("10.1.0.0/24")).run())
        try:
            async with asyncio.timeout(60):
                await host.wait_until(lambda: "is_stale" not in host.published(SERVICE_PORTS)[host.me.peer])
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
    assert host.published(SERVICE_PORTS)[host.me.peer]["open"] == open_ports


@pytest.mark.parametrize(("count", "codes"), [(2768, []), (MAX_OPEN + 1, ["too-many-node-ports"])])
def test_node_ports_that_do_not_fit_into_the_entry_are_reported(count, codes):
    listed = entry_for({}, earlier=range(20000, 20000 + count))
    assert [each.code for each in limit_findings(listed)] == codes


async def test_a_controller_that_has_failed_marks_its_entry_and_watches_again(host, tmp_path, monkeypatch):
    async def until(holds):
        async with asyncio.timeout(60):
            while not holds(host.published(SERVICE_PORTS).get(host.me.peer, {})):  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    with api_server(tmp_path) as kubeconfig:
        host.kubeconfig = SecretStr(kubeconfig)
        api = KubernetesClient(kubeconfig, "user")
        await api.create(service("default/first", "NodePort", {5432: 31000}))
        master = ServicePorts(host, IPv4Network("10.1.0.0/24"))
        task = asyncio.create_task(master.run())
        await until(lambda entry: entry.get("open") == [31000])
        with monkeypatch.context() as patch:
            patch.setattr(master, "reconcile", None)
            await api.create(service("default/second", "NodePort", {5432: 31001}))
            with pytest.RaisesGroup(TypeError):
                await task
        assert host.published(SERVICE_PORTS)[host.me.peer]["is_stale"]

        task = asyncio.create_task(master.run())
        try:
            await api.create(service("default/third", "NodePort", {5432: 31002}))
            await until(lambda entry: entry.get("open") == [31000, 31001, 31002] and "is_stale" not in entry)
        finally:
            task.cancel()
            await asyncio.wait({task})
