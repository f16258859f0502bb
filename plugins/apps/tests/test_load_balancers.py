"""LoadBalancer addresses, with the fake API server.

tests/system/applications/test_kubernetes_reach.py sends traffic to them.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from ipaddress import IPv4Network
from types import SimpleNamespace

import pytest
from kairos_apps import controller, load_balancers
from kairos_apps.load_balancers import MAX_FINDINGS, RECORD, LoadBalancers
from kairos_apps.port_holders import MAX_PORTS, Request, decide

from kairos_core import EngineError, Member, PeerId, SecretStr
from kairos_core.interfaces.job import ReservedPort
from kairos_core.kubernetes.connections import keep_connections
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.jobs import FakeJobHost
from kairos_testing.ports import free_port
from tests.kubernetes.without_tls import api_server

ONE, TWO = (Member(PeerId(bytes([n]) * 32), f"n{n}", "kairos", f"127.0.1.{n}", is_in_vpn=True) for n in (1, 2))
BOTH = [ONE.address, TWO.address]
ASSIGNED = [{"ip": each} for each in BOTH]


def item(kind, key, version="v1", **fields):
    namespace, _, name = key.rpartition("/")
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": namespace}, **fields}


def node(member, ready="True", **spec):
    addresses = [{"type": "InternalIP", "address": member.address}]
    status = {"addresses": addresses, "conditions": [{"type": "Ready", "status": ready}]}
    return item("Node", member.name, spec=spec, status=status)


def ports(*numbers, protocol="TCP"):
    return [{"protocol": protocol, "port": number, "nodePort": 30000} for number in numbers]


def service(key="shop/web", port=18000, ingress=(), **spec):
    spec = {"type": "LoadBalancer", "ports": ports(port), **spec}
    return item("Service", key, spec=spec, status={"loadBalancer": {"ingress": ingress}})


def binding(name):
    subjects = [{"kind": "ServiceAccount", "namespace": "team", "name": "controller"}]
    return item("ClusterRoleBinding", name, "rbac.authorization.k8s.io/v1", roleRef={"name": name}, subjects=subjects)


class Master(LoadBalancers):
    """The fake API server has only the Nodes of running servers, so these come from the test."""

    def __init__(self, cluster):
        super().__init__(cluster.host, IPv4Network("127.0.1.0/24"))
        self._cluster = cluster
        self.passes = 0

    def watched(self, kind, keep):
        if kind == "Node":
            return {each["metadata"]["name"]: keep(each) for each in self._cluster.nodes}
        return super().watched(kind, keep)

    async def reconcile(self, client):
        findings = await super().reconcile(client)
        self.passes += 1
        return findings

    @property
    def said(self):
        return " ".join(each.message for each in self.findings)


class Cluster:
    """A fake cluster. `requests` has the master's requests. Those that `refuses` returns True for fail."""

    def __init__(self, host, api):
        self.host = host
        self.api = api
        self.nodes = [node(ONE), node(TWO)]
        self.requests = []
        self.refuses = lambda request: False

    async def create(self, *items):
        for each in items:
            await self.api.create(each)

    async def set_ports(self, key, *numbers):
        await self.api.patch("Service", *key.split("/"), {"spec": {"ports": ports(*numbers)}})

    async def addresses(self, key="shop/web"):
        status = (await self.api.get("Service", *key.split("/")))["status"]
        return [each.get("ip") for each in status["loadBalancer"]["ingress"]]

    def writes(self, name):
        return [each for each in self.requests if each.startswith("PATCH") and f"/services/{name}/" in each]

    async def until_addresses(self, key, wanted):
        async with asyncio.timeout(60):
            while await self.addresses(key) != wanted:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    @asynccontextmanager
    async def master(self):
        """Run a master that remembers nothing. The context begins after its first complete pass."""
        master = Master(self)
        task = asyncio.create_task(master.run())
        try:
            await until(lambda: master.passes or task.done())
            yield master
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    async def reconcile(self):
        """Run a new master for one pass, and return its findings."""
        async with self.master() as master:
            return master.said


async def until(holds):
    async with asyncio.timeout(60):
        while not holds():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    async def closed_ports():
        return SimpleNamespace(inbound=SimpleNamespace(ports=("2379-2380/tcp",), api=("7443/tcp",)))

    async def request(client, method, path, *arguments, **options):
        if client is not made.api:
            made.requests.append(f"{method} {path}")
            if made.refuses(f"{method} {path}"):
                raise EngineError("a webhook refuses it")
        return await send(client, method, path, *arguments, **options)

    with api_server(tmp_path) as kubeconfig:
        host = FakeJobHost(tmp_path)
        host.me = ONE
        host.others = [TWO]
        host.closed_ports = closed_ports
        host.reserved_ports = lambda: [ReservedPort("53/udp", "DNS", is_only_in_vpn=True), ReservedPort("376/tcp", "a")]
        host.kubeconfig = SecretStr(kubeconfig)
        made = Cluster(host, KubernetesClient(kubeconfig, "user"))
        send = KubernetesClient._request
        monkeypatch.setattr(KubernetesClient, "_request", request)
        proxy = item("ConfigMap", "kube-system/kube-proxy", data={"config.conf": 'ipvs:\n  scheduler: ""\nmode: \n'})
        await made.create(item("Namespace", "shop"), item("Namespace", "team"), proxy)
        async with keep_connections():
            yield made


@pytest.fixture
def quick_retries(monkeypatch):
    monkeypatch.setattr(controller, "RETRY", 0.05)
    monkeypatch.setattr(load_balancers, "RETRY", 0.05)


async def test_a_master_assigns_addresses_as_soon_as_it_becomes_the_acting_one(cluster):
    await cluster.create(service())
    masters = [TWO.peer, ONE.peer]
    cluster.host.online_masters = lambda: masters
    master = Master(cluster)
    stands_by = asyncio.Event()
    master.is_responsible = lambda: cluster.host.is_acting_master or stands_by.set()
    async with asyncio.TaskGroup() as tasks:
        work = tasks.create_task(master.run())
        await stands_by.wait()
        assert await cluster.addresses() == []
        masters.reverse()  # Kubernetes has stopped on the other master
        cluster.host.wake()
        await cluster.until_addresses("shop/web", BOTH)
        work.cancel()


async def test_a_service_has_the_addresses_of_the_live_and_ready_nodes(cluster):
    await cluster.create(service(), service("shop/fixed", 18001, loadBalancerIP=TWO.address))
    assert await cluster.reconcile() == ""
    assert (await cluster.addresses(), await cluster.addresses("shop/fixed")) == (BOTH, [TWO.address])
    await cluster.reconcile()
    assert len(cluster.writes("web")) == 1
    cluster.nodes = [node(ONE, ready="Unknown"), node(TWO, unschedulable=True)]
    await cluster.reconcile()
    assert await cluster.addresses() == [TWO.address]
    cluster.nodes = [node(ONE), node(TWO)]
    cluster.host.others = [replace(TWO, alive=False)]
    assert f"no node that can serve it has the VPN address {TWO.address}" in await cluster.reconcile()
    assert (await cluster.addresses(), await cluster.addresses("shop/fixed")) == ([ONE.address], [])


async def test_a_local_service_has_the_nodes_of_its_ready_pods(cluster):
    endpoints = [{"nodeName": "n1", "conditions": {"ready": False}}, {"nodeName": "n2"}]
    pods = item("EndpointSlice", "shop/web-1", "discovery.k8s.io/v1", endpoints=endpoints)
    pods["metadata"]["labels"] = {"kubernetes.io/service-name": "web"}
    await cluster.create(service(externalTrafficPolicy="Local"), pods)
    await cluster.reconcile()
    assert await cluster.addresses() == [TWO.address]


@pytest.mark.parametrize(
    "objects",
    [
        (binding("metallb-controller"), item("ServiceAccount", "team/controller"), service()),
        (item("Pod", "kube-system/kube-vip-n1", spec={"nodeName": "n1"}), service()),
        (service(loadBalancerClass="example.com/other"),),
        (service(ingress=[{"ip": "192.0.2.1"}]),),
        (service(ingress=[{"hostname": "lb.example"}]),),
    ],
    ids=["metallb", "kube-vip", "class", "other address", "host name"],
)
async def test_a_service_that_something_else_handles_is_not_changed(cluster, objects):
    await cluster.create(*objects)
    await cluster.reconcile()
    assert not cluster.writes("web")


async def test_services_are_left_to_a_cloud_and_to_an_engine_without_kube_proxy(cluster):
    await cluster.create(service())
    cluster.nodes = [node(ONE, providerID="hcloud://1")]
    assert await cluster.reconcile() == "LoadBalancer Services are left to the cloud provider"
    cluster.nodes = [node(ONE)]
    await cluster.api.remove(await cluster.api.get("ConfigMap", "kube-system", "kube-proxy"))
    assert await cluster.reconcile() == "LoadBalancer Services are left to the engine"
    assert all(each.startswith("GET") for each in cluster.requests)


async def test_names_in_a_namespace_and_leftovers_are_not_another_implementation(cluster):
    await cluster.create(
        item("Deployment", "team/metallb-notes", "apps/v1"),
        item("DaemonSet", "team/svclb-notes", "apps/v1"),
        item("Pod", "team/kube-vip"),
        item("Pod", "kube-system/etcd-metallb-test", spec={"nodeName": "metallb-test"}),
        binding("metallb-controller"),
        service(),
    )
    assert (await cluster.reconcile(), await cluster.addresses()) == ("", BOTH)


async def test_addresses_are_withdrawn_in_ipvs_mode(cluster):
    await cluster.api.patch("ConfigMap", "kube-system", "kube-proxy", {"data": {"config.conf": "mode: ipvs"}})
    await cluster.create(service(ingress=ASSIGNED))
    assert "IPVS" in await cluster.reconcile()
    assert await cluster.addresses() == []


async def test_a_service_with_only_ipv6_gets_a_reason(cluster):
    await cluster.create(service(ipFamilies=["IPv6"]))
    assert await cluster.reconcile() == "the Service shop/web has no address: it has only IPv6"
    assert await cluster.addresses() == []


async def test_no_service_gets_a_port_of_the_nodes(cluster):
    with socket.create_server((ONE.address, 0)) as listener:
        numbers = (22, 53, 376, 2380, 6443, 7443, 30001, listener.getsockname()[1])
        await cluster.create(*(service(f"shop/on-{port}", port, ASSIGNED) for port in numbers))
        said = await cluster.reconcile()
    for port in numbers:
        assert f"the nodes themselves use port {port}" in said
        assert await cluster.addresses(f"shop/on-{port}") == []


async def test_the_api_port_is_withdrawn_while_the_shared_cache_cannot_connect(cluster, monkeypatch):
    def fail(*_):
        raise EngineError("the API server does not answer")

    await cluster.create(service())
    async with cluster.master() as master:
        monkeypatch.setattr(master, "watched", fail)
        await cluster.set_ports("shop/web", 6443)
        await cluster.until_addresses("shop/web", [])


async def test_a_service_that_was_served_before_there_was_a_record_keeps_its_port(cluster):
    udp = service("shop/c", ports=ports(18000, protocol="UDP"))
    await cluster.create(service("shop/a"), service("shop/b", ingress=ASSIGNED), udp)
    assert await cluster.reconcile() == "the Service shop/a has no address: the Service shop/b has TCP port 18000"
    assert (cluster.writes("b"), await cluster.addresses("shop/c")) == ([], BOTH)


async def test_a_port_stays_if_an_older_service_lists_it_while_no_master_runs(cluster):
    await cluster.create(service("shop/older", 18001), service("team/web"))
    await cluster.reconcile()
    await cluster.set_ports("shop/older", 18001, 18000)
    await cluster.create(service("team/waiting", 18001))
    assert await cluster.reconcile() == (
        "the Service shop/older has no address: the Service team/web has TCP port 18000 "
        "the Service team/waiting has no address: the Service shop/older has TCP port 18001"
    )
    assert (await cluster.addresses("shop/older"), await cluster.addresses("team/web")) == ([], BOTH)


async def test_a_port_stays_while_its_service_has_no_address_and_a_program_listens_there(cluster):
    port = free_port()
    await cluster.create(service("shop/older", 18001), service("team/web", port))
    await cluster.reconcile()
    cluster.nodes = []
    await cluster.reconcile()
    await cluster.set_ports("shop/older", port)
    cluster.nodes = [node(ONE), node(TWO)]
    with socket.create_server((ONE.address, port)):
        await cluster.reconcile()
    assert (await cluster.addresses("shop/older"), await cluster.addresses("team/web")) == ([], BOTH)


async def test_a_port_passes_on_when_its_service_is_deleted_or_changes_its_type(cluster):
    await cluster.create(service("shop/a"), service("shop/b"), service("shop/c"))
    async with cluster.master():
        await cluster.api.remove(await cluster.api.get("Service", "shop", "a"))
        await cluster.until_addresses("shop/b", BOTH)
        await cluster.api.patch("Service", "shop", "b", {"spec": {"type": "NodePort"}})
        await cluster.until_addresses("shop/c", BOTH)
    await cluster.api.remove(await cluster.api.get("Service", "shop", "c"))
    await cluster.reconcile()
    assert not (await cluster.api.get("ConfigMap", "kube-system", RECORD)).get("data")


async def test_a_service_that_cannot_be_written_affects_no_other_and_is_tried_again(cluster, quick_retries):
    await cluster.create(service("shop/a", 18001), service())
    cluster.refuses = lambda request: "/services/a/" in request
    async with cluster.master() as master:
        assert master.said == "the Service shop/a has outdated addresses: a webhook refuses it"
        assert await cluster.addresses() == BOTH
        cluster.refuses = lambda request: False
        await cluster.until_addresses("shop/a", BOTH)


async def test_a_service_gets_no_address_before_its_port_is_recorded(cluster, quick_retries):
    await cluster.create(service())
    await cluster.reconcile()
    await cluster.create(service("shop/new", 18001))
    cluster.nodes = [node(ONE)]
    cluster.refuses = lambda request: request.startswith("PATCH") and RECORD in request
    async with cluster.master() as master:
        assert "shop/new waits until its ports are recorded" in master.said
        assert (await cluster.addresses(), await cluster.addresses("shop/new")) == ([ONE.address], [])
        cluster.refuses = lambda request: False
        await cluster.until_addresses("shop/new", [ONE.address])


async def test_a_service_that_cannot_be_read_keeps_its_port(cluster):
    await cluster.create(service(), service("team/web"))
    await cluster.reconcile()
    await cluster.api.patch_status("Service", "shop", "web", {"loadBalancer": {"ingress": [{"ip": "?"}]}})
    said = await cluster.reconcile()
    assert "cannot read the Service shop/web" in said
    assert await cluster.addresses("team/web") == []


async def test_a_huge_service_and_many_refused_ones_affect_no_other(cluster):
    huge = service("shop/a-huge", ports=ports(*range(10000, 20000)))
    refused = [service(f"shop/ssh-{number}", 22) for number in range(MAX_FINDINGS + 2)]
    await cluster.create(huge, *refused, service(), service("team/ssh", 22))
    said = await cluster.reconcile()
    assert await cluster.addresses() == BOTH
    assert (
        f"shop/a-huge has no address: the LoadBalancer Services of its namespace would have more than {MAX_PORTS}"
        in said
    )
    assert "3 more Services in the namespace shop" in said
    assert "team/ssh has no address" in said


async def test_a_change_of_one_service_lists_nothing_and_writes_no_other(cluster, monkeypatch):
    monkeypatch.setattr(load_balancers, "RETRY", 3600)
    await cluster.create(*(service(f"team/app-{number}", 18100 + number) for number in range(10)))
    cluster.refuses = lambda request: "/services/app-0/" in request
    async with cluster.master():
        cluster.requests.clear()
        await cluster.create(service())
        await cluster.until_addresses("shop/web", BOTH)
    assert [each for each in cluster.requests if "/configmaps/" not in each] == cluster.writes("web")
    assert len(cluster.writes("web")) == 1


def request_for(numbers, created="2026"):
    return Request(created, " ".join(f"TCP/{number}" for number in numbers), is_served=True)


def test_two_services_can_swap_their_ports():
    requests = {"a/a": request_for([2]), "b/b": request_for([1])}
    decision = decide(requests, {"a/a": "TCP/1", "b/b": "TCP/2"}, lambda port: "")
    assert decision == ({"a/a": "TCP/2", "b/b": "TCP/1"}, {})


def test_the_ports_of_a_refused_service_count_for_its_namespace():
    held = {"a/full": request_for(range(MAX_PORTS)).ports}
    requests = {"a/full": request_for(range(MAX_PORTS + 1)), "a/more": request_for([9000]), "b/b": request_for([9000])}
    decision = decide(requests, held, lambda port: "")
    assert decision.held == held | {"b/b": "TCP/9000"}
    assert decision.refusals.keys() == {"a/full", "a/more"}


def test_an_edited_service_does_not_pass_for_one_that_was_served_before_the_record():
    requests = {"a/edited": request_for([2], "2025"), "b/b": request_for([2])}
    assert decide(requests, {"a/edited": "TCP/1"}, lambda port: "").held == {"a/edited": "", "b/b": "TCP/2"}


async def test_a_master_that_leaves_the_services_to_the_engine_waits_for_a_change(cluster, monkeypatch):
    monkeypatch.setattr(controller, "RESYNC", 0)
    proxy = await cluster.api.get("ConfigMap", "kube-system", "kube-proxy")
    await cluster.api.remove(proxy)
    await cluster.create(service())
    async with cluster.master() as master:
        await until(lambda: "left to the engine" in master.said)
        await asyncio.sleep(0.1)
        assert master.passes <= 3
        await cluster.create(item("ConfigMap", "kube-system/kube-proxy", data={}))
        await cluster.until_addresses("shop/web", BOTH)


async def test_a_service_gets_its_port_when_a_program_releases_it(cluster, monkeypatch):
    monkeypatch.setattr(controller, "RESYNC", 0.05)
    with socket.create_server((ONE.address, free_port())) as program:
        await cluster.create(service(port=program.getsockname()[1]))
        async with cluster.master() as master:
            await until(lambda: "the nodes themselves use port" in master.said)
            program.close()
            await cluster.until_addresses("shop/web", BOTH)


async def test_addresses_that_another_controller_keeps_clearing_are_given_up(cluster):
    await cluster.create(service())
    async with cluster.master() as master, asyncio.timeout(60):
        while "keeps reverting" not in master.said:
            await cluster.api.patch_status("Service", "shop", "web", {"loadBalancer": {"ingress": []}})
            await asyncio.sleep(0.05)
        assert "loadBalancerClass" in master.said
