"""The load balancer and the closing of connections to lost masters, with real servers on loopback addresses."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
import uuid
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace

import pytest

from kairos_app.kubeconfig.api_servers import balancer_port
from kairos_app.load_balancer import failover as api_failover
from kairos_app.load_balancer import tcp_proxy as load_balancer
from kairos_app.load_balancer.failover import Failover, LocalPort
from kairos_app.load_balancer.tcp_proxy import Streams, connect_first
from kairos_core import Address, PeerId
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.view import ApiServer, View

A, B, WORKER = (PeerId(bytes([number]) * 32) for number in range(1, 4))


def free_cluster_id() -> str:
    """Return a cluster id whose port is free on this machine."""
    while True:
        cluster_id = uuid.uuid4().hex
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", balancer_port(cluster_id))):
            return cluster_id


async def stop(server: asyncio.Server) -> None:
    """Close a server that is being probed. `close` alone leaks a connection that it has just accepted."""
    for listener in server.sockets:
        asyncio.get_running_loop().remove_reader(listener.fileno())
    await asyncio.sleep(0)
    server.close()


def abort(writer: asyncio.StreamWriter) -> None:
    """Take the writer and not its transport, because a writer that nobody refers to closes its connection."""
    writer.transport.abort()


class Cluster:
    """A worker and two masters, which greet with their letter and then echo."""

    def __init__(self, stack: contextlib.AsyncExitStack) -> None:
        self.decision, self.view = Decision(free_cluster_id(), A, "disk", (B,), 1), View(WORKER)
        self.masters: dict[PeerId, asyncio.Server] = {}
        self.looks = 0
        self._stack = stack

    async def start(self, *, closes_all: bool = False) -> None:
        for peer, letter in ((A, b"a"), (B, b"b")):
            self.masters[peer] = await self._listen(f"127.0.0.{peer.public_key[0]}", letter)
        servers = tuple(
            ApiServer(peer, self.decision.cluster_id, *server.sockets[0].getsockname())
            for peer, server in self.masters.items()
        )
        self.view = View(WORKER, alive=frozenset({A, B, WORKER}), servers=servers)
        self.failover = Failover(self._look, closes_all=closes_all)
        running = asyncio.create_task(self.failover.run())
        self._stack.push_async_callback(asyncio.wait, [running])
        self._stack.callback(running.cancel)

    async def connect(self, address: Address | None = None) -> tuple[bytes, Streams]:
        address = address or self.failover.local_address(self.view, self.decision)
        assert address is not None
        reader, writer = await asyncio.open_connection(address.host, address.port)
        self._stack.callback(abort, writer)
        return await reader.read(1), (reader, writer)

    async def declare_dead(self, peer: PeerId) -> None:
        self.view = replace(self.view, alive=self.view.alive - {peer})
        await self.rounds()

    async def rounds(self) -> None:
        """Wait until the failover has had several rounds to act."""
        self.looks = 0
        while self.looks < 30:  # noqa: ASYNC110
            await asyncio.sleep(0.001)

    def _look(self) -> tuple[View, Decision]:
        self.looks += 1
        return self.view, self.decision

    async def _listen(self, host: str, letter: bytes) -> asyncio.Server:
        async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._stack.callback(abort, writer)
            with contextlib.suppress(OSError), contextlib.closing(writer):
                writer.write(letter)
                while data := await reader.read(1 << 16):
                    writer.write(data)

        server = await asyncio.start_server(echo, host, 0)
        self._stack.push_async_callback(stop, server)
        return server


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cluster]:
    monkeypatch.setattr(api_failover, "INTERVAL", 0.002)
    monkeypatch.setattr(load_balancer, "STAGGER", 60.0)
    async with contextlib.AsyncExitStack() as stack:
        yield Cluster(stack)
    await asyncio.sleep(0.01)  # lets the servers see their connections end


@pytest.fixture
def silent() -> Iterator[Address]:
    """An address at which a connect hangs, because the listener's queue is full."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        yield Address(*full.getsockname())


async def echoes(streams: Streams) -> bool:
    streams[1].write(b"x")
    return await streams[0].read(1) == b"x"


async def test_the_load_balancer_forwards_all_bytes_and_half_closes(cluster: Cluster) -> None:
    await cluster.start()
    letter, (reader, writer) = await cluster.connect()
    sent = os.urandom(8 << 20)
    writer.write(sent)
    writer.write_eof()
    assert (letter, await reader.read() == sent) == (b"a", True)


def test_a_bridge_is_ready_only_when_its_port_is_open_and_forwarded() -> None:
    decision = Decision(free_cluster_id(), A, "disk")
    server = ApiServer(A, decision.cluster_id, "10.1.0.1", 6443)
    address = ("127.0.0.1", balancer_port(decision.cluster_id))
    known: list[tuple[View, Decision | None]] = [(View(WORKER), None)]
    forward_problems = ["it does not answer"]
    bridge = Failover(
        lambda: known[-1],
        closes_all=False,
        find_forward=lambda _: asyncio.sleep,
        always_listens=True,
        forward_problem=lambda: forward_problems[-1],
    )
    with contextlib.ExitStack() as stack:
        stack.callback(bridge._release)
        assert "not formed a cluster" in bridge.readiness().problem
        known.append((View(WORKER, servers=(server,)), decision))
        with socket.create_server(address):
            assert bridge.readiness().is_port_taken
        assert bridge.readiness().problem == "cannot reach the master: it does not answer"
        forward_problems.append("")
        assert bridge.readiness().problem == ""
        socket.create_connection(address).close()


def test_a_single_master_is_proxied_locally_only_if_there_is_no_route_to_it() -> None:
    decision = Decision(free_cluster_id(), A, "disk")
    view = View(WORKER, servers=(ApiServer(A, decision.cluster_id, "10.1.0.1", 6443),))
    assert Failover(lambda: (view, decision), closes_all=False).local_address(view, decision) is None
    rootless = Failover(lambda: (view, decision), closes_all=False, find_forward=lambda _: asyncio.sleep)
    with contextlib.ExitStack() as stack:
        stack.callback(rootless._release)
        assert rootless.local_address(view, decision) == Address("127.0.0.1", balancer_port(decision.cluster_id))


async def test_the_load_balancer_skips_a_master_that_refuses_connections(cluster: Cluster) -> None:
    await cluster.start()
    await stop(cluster.masters[A])
    assert (await cluster.connect())[0] == b"b"
    await stop(cluster.masters[B])
    assert (await cluster.connect())[0] == b""


async def test_the_load_balancer_skips_an_api_server_that_hangs(silent: Address) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        working = Address(*listener.getsockname())
        found = await connect_first([silent, Address("a\0b", 1), working], 60)
        assert found is not None
        found[1][1].transport.abort()
        assert found[0] == working
    assert await connect_first([silent], 0.01) is None


async def test_connections_beyond_the_limit_are_closed(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load_balancer, "MAX_CONNECTIONS", 2)
    await cluster.start()
    assert [(await cluster.connect())[0] for _ in range(3)] == [b"a", b"a", b""]


async def test_connections_to_a_dead_master_stay_open_until_its_api_server_is_down(cluster: Cluster) -> None:
    await cluster.start()
    _, streams = await cluster.connect()
    await cluster.declare_dead(A)
    assert await echoes(streams)
    letter, later = await cluster.connect()
    await stop(cluster.masters[A])
    assert await streams[0].read() == b""
    assert (letter, await echoes(later)) == (b"b", True)


async def test_a_node_that_reaches_no_master_keeps_its_connections(cluster: Cluster) -> None:
    await cluster.start()
    _, streams = await cluster.connect()
    for master in cluster.masters.values():
        await stop(master)
    await cluster.declare_dead(A)
    assert await echoes(streams)


async def test_connections_to_a_master_that_was_removed_are_closed(cluster: Cluster) -> None:
    await cluster.start()
    _, streams = await cluster.connect()
    await cluster.rounds()
    await stop(cluster.masters[A])
    cluster.view = replace(cluster.view, servers=cluster.view.servers[1:])
    assert await streams[0].read() == b""


@pytest.mark.system
async def test_the_agent_also_closes_api_server_connections_of_other_processes(cluster: Cluster) -> None:
    await cluster.start(closes_all=True)
    lost, kept = [(await cluster.connect(Address(each.endpoint, each.port)))[1] for each in cluster.view.servers]
    await stop(cluster.masters[A])
    await cluster.declare_dead(A)
    with pytest.raises(ConnectionAbortedError):
        await lost[0].read()
    assert await echoes(kept)


async def test_the_load_balancer_reports_a_busy_port_and_binds_it_once_free(cluster: Cluster) -> None:
    port = balancer_port(cluster.decision.cluster_id)
    with socket.create_server(("127.0.0.1", port)):
        await cluster.start()
        assert cluster.failover.local_address(cluster.view, cluster.decision) is None
        assert f"cannot listen on 127.0.0.1:{port} (Address already in use)" in cluster.failover.error
    assert ((await cluster.connect())[0], cluster.failover.error) == (b"a", "")


async def test_the_load_balancer_port_changes_with_the_cluster_id(cluster: Cluster) -> None:
    await cluster.start()
    _, streams = await cluster.connect()
    cluster.decision = replace(cluster.decision, cluster_id=free_cluster_id())
    servers = tuple(replace(each, cluster_id=cluster.decision.cluster_id) for each in cluster.view.servers)
    cluster.view = replace(cluster.view, servers=servers)
    assert await streams[0].read() == b""
    await cluster.rounds()
    assert (await cluster.connect(Address("127.0.0.1", balancer_port(cluster.decision.cluster_id))))[0] == b"a"


def test_a_second_load_balancer_process_can_take_over_the_port() -> None:
    cluster_id = free_cluster_id()
    with contextlib.closing(LocalPort(cluster_id)) as first, contextlib.closing(LocalPort(cluster_id)) as second:
        first.open()
        second.open()
        assert (second.listener, second.error) == (None, "")
        first.close()
        second.open()
        assert second.listener is not None


@pytest.mark.parametrize(
    ("masters", "is_node", "error", "codes"),
    [
        ((B,), True, errno.EOPNOTSUPP, ["cannot-close-connections"]),
        ((B,), True, errno.EPERM, []),
        ((B,), False, errno.EOPNOTSUPP, []),
        ((), True, errno.EOPNOTSUPP, []),
    ],
)
def test_a_kernel_that_cannot_close_connections_matters_only_with_several_masters(
    monkeypatch, masters, is_node, error, codes
):
    def refuse(*_):
        raise OSError(error, "refused by the kernel")

    monkeypatch.setattr("kairos_sdk.host.connections.exchange", refuse)
    failover = Failover(lambda: (View(WORKER), Decision("k", A, "disk", masters, len(masters))), closes_all=is_node)
    assert [each.code for each in failover.examine()] == codes
