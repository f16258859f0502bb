"""Forwards to Services and to `kairos expose`: real sockets, and the fake API server."""

from __future__ import annotations

import asyncio
import random
import socket
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial

import pytest

from kairos_app.builtin.forward import ForwardSettings, ServiceForwarding, multiplexer
from kairos_app.builtin.forward.client import ForwardClient
from kairos_app.builtin.forward.expose import Exposure
from kairos_app.builtin.forward.remote import ServicePort, parse_remote
from kairos_core import Address, ClusterInfo, Member, PeerId, SecretStr, Stream, TransportError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.jobs import FakeJobHost
from kairos_testing.peer_services import check_peer_service
from tests.kubernetes.without_tls import api_server

LAPTOP, MASTER, SPARE, WORKER = (
    Member(PeerId(bytes([number]) * 32), name, "kairos", node=name)
    for number, name in enumerate(("laptop", "master", "spare", "worker"))
)
DB = ServicePort("default", "db", 5432)


class Pipe(Stream):
    """One end of a stream in memory."""

    address = Address("192.0.2.1", 7373)

    def __init__(self, peer, incoming, outgoing):
        self.peer, self._incoming, self._outgoing = peer, incoming, outgoing

    async def send(self, message):
        self._outgoing.put_nowait(message)

    async def receive(self):
        if (message := await self._incoming.get()) is None:
            raise TransportError("closed")
        return message

    async def close(self):
        self._outgoing.put_nowait(None)


class Rig:
    """A laptop whose streams all lead to `service`. Each pod is a socket that answers with its own address."""

    def __init__(self, directory, kubeconfig):
        self.laptop, self.server = FakeJobHost(directory), FakeJobHost(directory)
        self.laptop.me, self.laptop.others, self.laptop.open_stream = LAPTOP, [MASTER, SPARE], self._open_stream
        self.laptop.cluster = ClusterInfo(id="one", generation=0, masters=frozenset({MASTER.peer}))
        self.server.me, self.server.others, self.server.kubeconfig = MASTER, [LAPTOP, WORKER], SecretStr(kubeconfig)
        self.server.topics = self.laptop.topics
        self.service, self.api = ServiceForwarding(ForwardSettings()), KubernetesClient(kubeconfig, "test")
        self.tasks, self.warnings, self.dialled = [], [], []

    async def _open_stream(self, peer, _name):
        there, back = asyncio.Queue(), asyncio.Queue()

        async def serve(stream):
            with suppress(TransportError):
                await self.service.serve(stream, self.server)
            await stream.close()

        self.dialled.append(peer)
        self.tasks.append(asyncio.create_task(serve(Pipe(LAPTOP.peer, there, back))))
        return Pipe(peer, back, there)

    async def add_service(self, **spec):
        ports = [{"name": "sql", "port": 5432}, {"name": "dns", "port": 53, "protocol": "UDP"}]
        spec = {"selector": {"app": "db"}, "ports": ports, **spec}
        await self.api.apply({"kind": "Service", "metadata": {"name": "db", "namespace": "default"}, "spec": spec})

    async def set_pods(self, port, pods, namespace="default", manager="endpointslice-controller.k8s.io"):
        labels = {"kubernetes.io/service-name": "db", "endpointslice.kubernetes.io/managed-by": manager}
        endpoints = [{"addresses": [ip], "nodeName": node, "conditions": {"ready": ready}} for ip, node, ready in pods]
        metadata = {"name": "db", "namespace": namespace, "labels": labels}
        ports = [{"name": "other", "port": 1}, {"name": "sql", "port": port}]
        await self.api.apply({"kind": "EndpointSlice", "metadata": metadata, "ports": ports, "endpoints": endpoints})

    async def refusal(self, remote):
        client = ForwardClient(remote, self.laptop)
        assert await client._try_dial() is None
        return client.last_error

    @asynccontextmanager
    async def forward(self, remote):
        """Provide a function that connects, and returns the answer, or "" after a reset."""

        async def ask():
            try:
                reader, writer = await asyncio.open_connection(*listener.getsockname())
            except ConnectionResetError:
                return ""
            try:
                return (await reader.read()).decode()
            except ConnectionResetError:
                return ""
            finally:
                writer.close()

        client = ForwardClient(remote, self.laptop, warn=self.warnings.append)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.setblocking(False)
            task = asyncio.create_task(client.run(await client.reach(60), listener))
            yield ask
            task.cancel()
            await asyncio.wait({task})


@pytest.fixture
async def rig(tmp_path):
    with api_server(tmp_path) as kubeconfig:
        made = Rig(tmp_path, kubeconfig)
        yield made
        for task in made.tasks:
            task.cancel()
        await asyncio.gather(*made.tasks, return_exceptions=True)


@pytest.fixture
async def port():
    """A port on 127.0.0.2 and 127.0.0.3 that answers with the address that was dialled."""

    def answer(_reader, writer):
        writer.write(writer.get_extra_info("sockname")[0].encode())
        writer.close()

    with ExitStack() as stack:
        number = 0
        for host in ("127.0.0.2", "127.0.0.3"):
            server = await asyncio.start_server(answer, host, number)
            stack.callback(server.close)
            number = server.sockets[0].getsockname()[1]
        yield number


async def until(ask, answer):
    """Wait until the master's watch has delivered a change."""
    async with asyncio.timeout(60):
        while await ask() != answer:  # noqa: ASYNC110 - only a connection shows the change
            await asyncio.sleep(0.02)


@pytest.mark.parametrize("remote", [DB, replace(DB, port="sql")], ids=str)
async def test_a_forward_follows_the_ready_pods_and_avoids_dead_nodes(rig, port, remote):
    await rig.add_service()
    await rig.set_pods(port, [("127.0.0.2", "worker", True), ("127.0.0.3", "master", True)])
    async with rig.forward(remote) as ask:
        assert await ask() == "127.0.0.2"
        rig.server.others = [LAPTOP, replace(WORKER, alive=False)]
        assert await ask() == "127.0.0.3"
        await rig.set_pods(port, [("127.0.0.3", "master", False)])
        await until(ask, "")
        assert "no ready pod" in rig.warnings[-1]
        await rig.set_pods(port, [("127.0.0.2", "master", True)])
        await until(ask, "127.0.0.2")


async def test_a_master_connects_only_to_pods_that_the_named_service_selects(rig, port):
    pods = [("127.0.0.2", "worker", True)]
    assert "no such Service" in await rig.refusal(DB)
    await rig.add_service()
    await rig.set_pods(port, pods, namespace="kube-system")
    await rig.set_pods(port, pods, manager="a-user")
    assert "no ready pod" in await rig.refusal(DB)
    await rig.set_pods(port, pods)
    for other in (53, port, "dns"):
        assert "Its TCP ports: 5432" in await rig.refusal(replace(DB, port=other))
    await rig.add_service(selector=None)
    assert "has no selector" in await rig.refusal(DB)


@pytest.mark.parametrize("allowed", ["none", [5432, 6443]], ids=str)
async def test_a_master_that_restricts_forwards_serves_no_service(rig, allowed):
    rig.service = ServiceForwarding(ForwardSettings(incoming_forwards=allowed))
    assert "Set p2p.incoming_forwards: all" in await rig.refusal(DB)


async def test_a_forward_to_a_service_tries_each_live_master_and_no_other_member(rig):
    rig.laptop.others.append(WORKER)
    rig.laptop.cluster = replace(rig.laptop.cluster, masters=frozenset({MASTER.peer, SPARE.peer}))
    rig.server.kubeconfig, client = None, ForwardClient(DB, rig.laptop)
    for _ in range(4):
        assert await client._try_dial() is None
    assert rig.dialled == [MASTER.peer, SPARE.peer] * 2
    assert "Kubernetes is not ready" in client.last_error
    rig.laptop.others = [replace(MASTER, alive=False), WORKER]
    assert "no master answers" in await rig.refusal(DB)


async def test_a_master_without_kubernetes_gives_up_a_forward_after_its_last_connection(rig, monkeypatch):
    monkeypatch.setattr(multiplexer, "WATCH_INTERVAL", 0.01)
    accepted = asyncio.Queue()
    async with await asyncio.start_server(lambda _, writer: accepted.put_nowait(writer), "127.0.0.2") as pod:
        await rig.add_service()
        await rig.set_pods(pod.sockets[0].getsockname()[1], [("127.0.0.2", "worker", True)])
        async with rig.forward(DB) as ask:
            [serving], answer = rig.tasks, asyncio.create_task(ask())
            writer = await accepted.get()
            rig.server.kubeconfig, rig.server.online_masters = None, lambda: [SPARE.peer, MASTER.peer]
            await asyncio.sleep(0.1)
            writer.write(b"complete")
            writer.close()
            assert await answer == "complete"
            await asyncio.wait_for(serving, 60)


async def test_the_only_master_keeps_a_forward_while_its_kubernetes_is_stopped(rig, port, monkeypatch):
    monkeypatch.setattr(multiplexer, "WATCH_INTERVAL", 0.01)
    await rig.add_service()
    await rig.set_pods(port, [("127.0.0.2", "worker", True)])
    async with rig.forward(DB) as ask:
        rig.server.kubeconfig, rig.server.cluster = None, rig.laptop.cluster
        await asyncio.sleep(0.1)
        assert (await ask(), rig.warnings) == ("127.0.0.2", [])


async def test_the_peer_service_survives_invalid_requests():
    await check_peer_service(partial(ServiceForwarding, ForwardSettings()))


async def test_expose_serves_only_its_target_and_needs_no_vpn_address(rig, port):
    rig.service = Exposure("master", Address("127.0.0.3", port))
    assert "no VPN address" in await rig.refusal(Address("master", port))
    rig.tasks.append(asyncio.create_task(rig.service.run(rig.server)))
    async with rig.forward(Address("master", port)) as ask:
        assert await ask() == "127.0.0.3"
    async with rig.forward(Address("master", port - 1)) as ask:
        assert await ask() == ""
    assert "this port is not exposed" in rig.warnings[-1]


def test_any_accepted_service_is_written_so_that_it_reads_the_same():
    draw, accepted = random.Random(1), 0
    parts = ["db", "db", "a-1", "80", "80", "0", "65536", "-", "", "A", "/", ",", "\n", "٣", "x" * 64]
    for _ in range(3000):
        text = f"{draw.choice(['svc', 'service', 'pod'])}/{draw.choice(parts)}:{draw.choice(parts)}"
        with suppress(ValueError):
            remote = parse_remote(text, draw.choice(parts))
            assert parse_remote(str(remote)) == remote
            assert set(str(remote)[4:]) <= set("abd-.:0123456789")
            accepted += 1
    assert accepted > 50
