"""Watches in place of polls, against the fake API server."""

import asyncio
import threading
import time
from collections import Counter
from types import SimpleNamespace

import pytest

from kairos_core.kubernetes import api_requests, connections
from kairos_core.kubernetes.connections import current_pool, keep_connections
from kairos_core.kubernetes.credentials import parse_kubeconfig
from kairos_sdk.engine import node_status, services
from kairos_sdk.engine.health import ask_server, server_health
from kairos_sdk.engine.node_status import GRACE, TRUSTED, NodeHealth, OwnNode
from kairos_sdk.kubernetes import client, mirrors
from kairos_sdk.kubernetes.mirrors import Scope, mirrored
from kairos_testing.k3s import listener
from kairos_testing.k3s.identity import KubeletIdentity, issue_identity
from kairos_testing.k3s.pair import Pair
from tests.kubernetes.fake_cluster import fake_cluster, until


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """A cluster with the node "one". `seen` has each request but a watch, with its connection and its user."""
    route = listener._ApiHandler._route

    def recording(handler, path):
        cluster.is_running.wait()
        if "watch=" not in handler.path:
            serial = handler.connection.getpeercert()["serialNumber"]
            cluster.seen.append(SimpleNamespace(path=path, port=handler.client_address[1], serial=serial))
        return route(handler, path)

    monkeypatch.setattr(listener._ApiHandler, "_route", recording)
    with fake_cluster(tmp_path, monkeypatch, has_tls=True) as cluster:
        cluster.seen = []
        cluster.is_running = threading.Event()
        cluster.is_running.set()
        cluster.kubeconfig = cluster.host.kubeconfig.get_secret_value()
        cluster.add_node("one")
        yield cluster
        cluster.is_running.set()


class Kubelet:
    """The credentials of the node "one", and its `OwnNode` with a fake clock."""

    def __init__(self, cluster, directory):
        self.now = 0.0
        self._admin = parse_kubeconfig(cluster.kubeconfig)
        self._directory = directory
        self._node = OwnNode(lambda: self.now)
        self.renew()

    def renew(self):
        authority = Pair(*((self._directory / f"client-ca.{part}").read_text() for part in ("crt", "key")))
        identity = issue_identity(authority, "one")
        KubeletIdentity(self._directory).save(f"https://{self._admin.address}", self._admin.authority, identity)

    async def after(self, seconds):
        self.now += seconds
        return await self._node.health(self._directory / "agent/kubelet.kubeconfig")

    async def settle(self):
        """Poll until the watches have listed their objects."""
        for _ in range(2):
            await self.after(services.INTERVAL)
        await until(lambda: all(each.read() is not None for each in current_pool().watches.values()))
        assert not (await self.after(services.INTERVAL)).trouble


@pytest.fixture
def kubelet(cluster, tmp_path):
    return Kubelet(cluster, tmp_path)


def name_of(node):
    return node["metadata"]["name"]


@pytest.mark.parametrize(("is_metered", "requests"), [(False, 6), (True, 3)])
async def test_an_idle_worker_only_asks_for_an_empty_list(cluster, kubelet, is_metered, requests):
    async with keep_connections(is_metered=is_metered):
        await kubelet.settle()
        cluster.seen.clear()
        for _ in range(6):
            health = await kubelet.after(TRUSTED)
            assert (health.trouble, len(health.pod_networks)) == ("", 1)
    assert Counter(each.path for each in cluster.seen) == {"/api/v1/namespaces/kairos-none/services": requests}
    assert len({each.port for each in cluster.seen}) == 1


async def test_a_deleted_node_is_noticed_before_the_next_poll_is_due(cluster, kubelet):
    async with keep_connections():
        await kubelet.settle()
        cluster.store.forget("one")
        await until(lambda: node_status._watched_node(*kubelet._node._watched) is None)
        assert await kubelet.after(0) == NodeHealth("the node one was deleted from Kubernetes", is_deleted=True)


@pytest.mark.parametrize("status", ["False", "Unknown"])
def test_the_watch_never_answers_for_a_node_that_is_not_ready(status):
    assert node_status._outline_if_ready({"status": {"conditions": [{"type": "Ready", "status": status}]}}) is None


async def test_a_paused_server_is_reported_a_grace_period_after_its_last_answer(cluster, kubelet, monkeypatch):
    async with keep_connections():
        await kubelet.settle()
        cluster.is_running.clear()
        monkeypatch.setattr(api_requests, "HEALTH_TIMEOUT", 0.1)
        assert not (await kubelet.after(TRUSTED)).trouble
        assert not (await kubelet.after(GRACE - TRUSTED - 1)).trouble
        assert "no answer" in (await kubelet.after(1)).trouble
        assert not current_pool().watches


async def test_a_server_that_refuses_the_node_is_noticed_before_the_next_poll_is_due(cluster, kubelet, monkeypatch):
    monkeypatch.setattr(node_status, "RENEW_AFTER", 1)
    async with keep_connections():
        await kubelet.settle()
        cluster.broken |= {"nodes", "one"}
        await until(lambda: node_status._watched_node(*kubelet._node._watched) is None)
        assert (await kubelet.after(0)).trouble.endswith("status 500")


@pytest.mark.parametrize("polls", [0, 1])
async def test_a_refusal_is_noticed_at_the_next_poll_while_the_watch_still_runs(cluster, kubelet, polls):
    async with keep_connections():
        await kubelet.settle()
        for _ in range(polls):
            await kubelet.after(TRUSTED)
        cluster.broken |= {"services", "one"}
        assert (await kubelet.after(TRUSTED)).trouble.endswith("status 500")


async def test_a_watch_of_the_node_that_does_not_end_restarts_all_watches(cluster, kubelet, monkeypatch):
    watch = listener._ApiHandler._watch
    is_silent = threading.Event()

    def endless(handler):
        if is_silent.is_set():
            handler.path = handler.path.replace("timeoutSeconds=1", "timeoutSeconds=300")
        watch(handler)

    monkeypatch.setattr(listener._ApiHandler, "_watch", endless)
    monkeypatch.setattr(node_status, "RENEW_AFTER", 1)
    async with keep_connections():
        await kubelet.settle()
        tasks = [each.task for each in current_pool().watches.values()]
        monkeypatch.setattr(client, "HEALTH_TIMEOUT", 0)
        is_silent.set()
        await until(lambda: not current_pool().watches)
        await asyncio.wait(tasks)
        assert len(tasks) == 2
        cluster.seen.clear()
        assert not (await kubelet.after(0)).trouble
        assert "/api/v1/nodes/one" in [each.path for each in cluster.seen]  # beside the list of the new watch


@pytest.mark.parametrize(("is_metered", "seconds"), [(False, "90"), (True, "60")])
async def test_the_watch_of_the_node_is_renewed(kubelet, monkeypatch, is_metered, seconds):
    watch = listener._ApiHandler._watch
    asked = {}

    def recording(handler):
        asked[handler.path.partition("?")[0]] = handler.path.rpartition("timeoutSeconds=")[2]
        watch(handler)

    monkeypatch.setattr(listener._ApiHandler, "_watch", recording)
    async with keep_connections(is_metered=is_metered):
        await kubelet.settle()
        await until(lambda: "/api/v1/nodes" in asked)
    assert asked["/api/v1/nodes"] == seconds


async def test_a_connection_is_not_used_after_the_certificate_of_its_server_has_expired(cluster, monkeypatch):
    credentials = parse_kubeconfig(cluster.kubeconfig)
    async with keep_connections():
        for days in (0, 300, 400):
            clocks = SimpleNamespace(monotonic=time.monotonic, time=lambda days=days: time.time() + days * 86400)
            monkeypatch.setattr(connections, "time", clocks)
            await ask_server(credentials, "/readyz")
    first, second, third = (each.port for each in cluster.seen)
    assert first == second != third


async def test_renewed_credentials_are_used_at_the_next_poll(cluster, kubelet):
    async with keep_connections():
        await kubelet.settle()
        old = cluster.seen[-1].serial
        cluster.seen.clear()
        kubelet.renew()
        assert not (await kubelet.after(services.INTERVAL)).trouble
    assert old not in {each.serial for each in cluster.seen}
    assert cluster.seen


async def test_a_master_takes_the_node_names_from_a_watch(cluster):
    async with keep_connections():
        assert (await server_health(cluster.kubeconfig)).nodes == ("one",)
        await until(lambda: cluster.watches["nodes"])
        cluster.seen.clear()
        cluster.add_node("two")
        async with asyncio.timeout(100):
            while (await server_health(cluster.kubeconfig)).nodes != ("one", "two"):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
    assert {each.path for each in cluster.seen} == {"/readyz"}


async def test_a_watch_is_renewed_on_the_connection_of_its_list(cluster, monkeypatch):
    monkeypatch.setattr(client, "WATCH_SECONDS", 0)
    handshakes = []
    setup = listener._ApiHandler.setup
    monkeypatch.setattr(listener._ApiHandler, "setup", lambda handler: handshakes.append(setup(handler)))
    async with keep_connections():
        mirrored(cluster.kubeconfig, Scope("Node"), name_of)
        await until(lambda: cluster.watches["nodes"] >= 3)
    assert len(handshakes) == 1


async def test_a_watch_ends_without_readers_and_starts_again(cluster, monkeypatch):
    async with keep_connections():
        with monkeypatch.context() as patch:
            patch.setattr(mirrors, "UNUSED", 0)
            assert mirrored(cluster.kubeconfig, Scope("Node"), name_of) is None
        await asyncio.wait([each.task for each in current_pool().watches.values()])
        await until(lambda: mirrored(cluster.kubeconfig, Scope("Node"), name_of) == {"one": "one"})


async def test_a_failed_watch_gives_no_objects(cluster, monkeypatch):
    monkeypatch.setattr(client, "WATCH_SECONDS", 0)
    async with keep_connections():
        await until(lambda: mirrored(cluster.kubeconfig, Scope("Node"), name_of))
        cluster.broken.add("nodes")
        await until(lambda: mirrored(cluster.kubeconfig, Scope("Node"), name_of) is None)
