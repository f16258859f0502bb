"""Relay clients and a real relay in one process. The clients share loopback addresses, but use different ports."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any

import pytest
from kairos_discovery_relay.client import health_probes, link
from kairos_discovery_relay.discovery import RelayDiscovery, RelaySettings
from kairos_discovery_relay.frames import (
    CHALLENGE_SIZE,
    HELLO_SIZE,
    MAGIC,
    MAX_DATA,
    Frame,
    FrameReader,
    Kind,
    encode_frame,
)

from kairos_core import Address, NetworkError, Severity
from kairos_testing.discoveries import FakeDiscoveryHost
from kairos_testing.ports import free_port


async def until(is_so: Callable[[], Any]) -> None:
    async with asyncio.timeout(60):
        while not is_so():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.01)


class Node(FakeDiscoveryHost):
    """A node whose transport is a plain UDP and TCP socket on one port."""

    def __init__(self, network: str) -> None:
        port = free_port()  # a port that the kernel chooses for TCP may be in use for UDP
        self.tcp = socket.create_server(("127.0.0.1", port))
        self.udp = socket.socket(type=socket.SOCK_DGRAM)
        self.udp.bind(("127.0.0.1", port))
        for each in (self.udp, self.tcp):
            each.setblocking(False)
        super().__init__(network, port)

    def to(self, other: Node, service: str = "gossip", port: int = 0) -> tuple[str, int]:
        """Return the relayed address of another node's service."""
        found = self.discovery.detour(service, port or self.port, other.me)
        assert found is not None
        assert found.is_detour
        return found.host, found.port

    async def receive(self) -> tuple[bytes, Any]:
        async with asyncio.timeout(60):
            return await asyncio.get_running_loop().sock_recvfrom(self.udp, 1 << 16)


@asynccontextmanager
async def member(*relays: int, network: str = "ours") -> AsyncIterator[Node]:
    """Run a node's relay discovery, using the relays at these ports."""
    node = Node(network)
    node.discovery = RelayDiscovery(RelaySettings(relays=tuple(f"127.0.0.1:{port}" for port in relays)))
    task = asyncio.create_task(node.discovery.run(node))
    try:
        yield node
    finally:
        task.cancel()
        await asyncio.wait([task])
        node.udp.close()
        node.tcp.close()


async def met(one: Node, other: Node) -> None:
    """Wait until two nodes have relayed addresses for each other."""
    await until(lambda: one.discovery.detour("gossip", one.port, other.me))
    await until(lambda: other.discovery.detour("gossip", other.port, one.me))


async def test_datagrams_are_relayed_in_both_directions(running):
    async with running() as site, member(site.port) as one, member(site.port) as two:
        await met(one, two)
        one.udp.sendto(b"hello", one.to(two))
        assert await two.receive() == (b"hello", two.to(one))
        two.udp.sendto(b"you too", two.to(one))
        assert await one.receive() == (b"you too", one.to(two))


async def test_each_service_has_its_own_relayed_address(running):
    async with running() as site, member(site.port) as one, member(site.port) as two:
        await met(one, two)
        with socket.socket(type=socket.SOCK_DGRAM) as here, socket.socket(type=socket.SOCK_DGRAM) as there:
            for each in (here, there):
                each.bind(("127.0.0.1", 0))
                each.setblocking(False)
            back = two.to(one, "vpn", there.getsockname()[1])
            here.sendto(b"packet", one.to(two, "vpn", here.getsockname()[1]))
            async with asyncio.timeout(60):
                assert await asyncio.get_running_loop().sock_recvfrom(there, 99) == (b"packet", back)
            assert back[1] != two.to(one)[1]


async def test_batched_datagrams_arrive_separately_and_intact(running):
    async with running() as site, member(site.port) as one, member(site.port) as two:
        await met(one, two)
        sent = [bytes([number]) * 1000 for number in range(20)] + [b"the last is shorter"]
        one.udp.sendmsg([b"".join(sent)], [(17, 103, (1000).to_bytes(2, "little"))], 0, one.to(two))  # UDP_SEGMENT
        assert [(await two.receive())[0] for _ in sent] == sent
        one.udp.sendto(bytes(60_000), one.to(two))
        assert len((await two.receive())[0]) == 60_000


async def test_datagrams_from_other_local_processes_are_not_relayed(running):
    async with running() as site, member(site.port) as one, member(site.port) as two:
        await met(one, two)
        with socket.socket(type=socket.SOCK_DGRAM) as other:
            other.sendto(b"from another program", one.to(two))
        one.udp.sendto(b"from the node", one.to(two))
        assert (await two.receive())[0] == b"from the node"


async def test_a_relayed_stream_arrives_from_the_local_address_that_represents_its_sender(running):
    async with running() as site, member(site.port) as one, member(site.port) as two:
        await met(one, two)
        reader, writer = await asyncio.open_connection(*one.to(two))
        accepted, source = await asyncio.get_running_loop().sock_accept(two.tcp)
        assert source[0] == two.to(one)[0]
        there = await asyncio.open_connection(sock=accepted)
        writer.write(bytes(1 << 20))
        writer.write_eof()
        assert len(await there[0].read()) == 1 << 20
        there[1].write(b"thanks")
        there[1].close()
        assert await reader.read() == b"thanks"
        writer.close()


async def test_a_stream_to_a_disconnected_member_closes_immediately(running):
    async with running() as site, member(site.port) as one:
        async with member(site.port) as two:
            await met(one, two)
            detour = one.to(two)
        await until(lambda: not one.discovery.detour("gossip", one.port, two.me))
        reader, writer = await asyncio.open_connection(*detour)
        with suppress(ConnectionError):
            assert await reader.read() == b""
        writer.close()
        assert one.drops["relay_absent"] == 1


async def test_the_client_reports_only_new_peers_of_its_own_network(running):
    async with running() as site, member(site.port, network="theirs") as non_member, member(site.port) as one:
        async with member(site.port) as two:
            await until(lambda: one.addresses and two.addresses)
            assert one.addresses == {Address(*one.to(two))}
            one.known.add(two.me)
            one.addresses.clear()
            await asyncio.sleep(0)
            async with member(site.port) as three:
                await until(lambda: one.addresses)
                assert one.addresses == {Address(*one.to(three))}
        assert not non_member.addresses
        assert one.discovery.detour("gossip", one.port, non_member.me) is None


async def test_traffic_fails_over_to_the_second_relay(running):
    async with running() as first, AsyncExitStack() as stack:
        second = await stack.enter_async_context(running())
        ports = first.port, second.port
        async with member(*ports) as one, member(*ports) as two:
            await until(lambda: first.relay.rooms.members == second.relay.rooms.members == 2)
            await met(one, two)
            one.udp.sendto(b"first", one.to(two))
            assert (await two.receive())[0] == b"first"
            await stack.aclose()
            await until(lambda: "unreachable" in one.discovery.examine()[1].message)
            one.udp.sendto(b"second", one.to(two))
            assert (await two.receive())[0] == b"second"


async def test_doctor_reports_each_relays_status_and_peer_count(running):
    async with running() as site, member(site.port, 9) as one, member(site.port) as two:
        await met(one, two)
        two.udp.sendto(b"hello", two.to(one))
        await one.receive()
        up, down = one.discovery.examine()
        assert (up.verdict, down.verdict) == (Severity.OK, Severity.NOTE)
        assert "1 other nodes are connected, 1 of them reached through it" in up.message
        assert "127.0.0.1:9 is unreachable" in down.message


async def test_a_relay_published_by_a_peer_is_skipped_if_it_resolves_to_loopback(running):
    async with running() as site, member() as one:
        one.relay_hints.report((f"127.1:{site.port}",))  # only the resolver reads this as 127.0.0.1
        await until(lambda: "resolves to a local address" in one.discovery.examine()[0].message)
        assert not site.relay.connections


async def test_the_client_is_idle_when_no_relay_is_known():
    async with member() as one:
        await asyncio.sleep(0)
        assert one.discovery.detour("gossip", one.port, one.me) is None
        [finding] = one.discovery.examine()
        assert (finding.verdict, "not in use" in finding.message) == (Severity.OK, True)


async def test_the_relay_client_raises_a_network_error_without_a_peer_id():
    class Old(FakeDiscoveryHost):
        me = None

    with pytest.raises(NetworkError, match="no peer ID"):
        await RelayDiscovery(RelaySettings(relays=("127.0.0.1:9",))).run(Old("ours", 7001))


ABSENT, HERE = b"nobody..", b"somebody"


@pytest.mark.parametrize(
    ("said", "drop"),
    [
        (bytes(100), "relay_malformed"),
        (encode_frame(Frame(Kind.DATAGRAMS, ABSENT, b"x", size=1)), "relay_absent"),
        (encode_frame(Frame(Kind.DATAGRAMS, HERE, b"x", lane=77, size=1)), "relay_absent"),
        (encode_frame(Frame(Kind.DATAGRAMS, HERE, bytes(MAX_DATA), size=1)), "relay_malformed"),
        (encode_frame(Frame(Kind.DATAGRAMS, HERE, bytes(MAX_DATA), size=65535)), "relay_malformed"),
        (encode_frame(Frame(Kind.CALLED, ABSENT, bytes(16))), "relay_absent"),
        (encode_frame(Frame(Kind.CALLED, HERE, b"short")), "relay_malformed"),
        (b"".join(encode_frame(Frame(Kind.CALLED, HERE, bytes([n]) * 16)) for n in range(100)), "relay_busy"),
    ],
    ids=["noise", "absent", "no-service", "too-many", "too-large", "absent-caller", "short-call", "many-calls"],
)
async def test_invalid_frames_from_a_relay_are_dropped_and_counted(said, drop, monkeypatch):
    monkeypatch.setattr(link, "MIN_RETRY", 0.01)

    async def answer(reader, writer):
        writer.write(MAGIC + bytes(CHALLENGE_SIZE - len(MAGIC)))
        try:
            await reader.readexactly(HELLO_SIZE)
            writer.write(encode_frame(Frame(Kind.HERE, HERE)) + said)
            await reader.read()
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            writer.close()

    server = await asyncio.start_server(answer, "127.0.0.1", 0)
    async with server, member(server.sockets[0].getsockname()[1]) as one:
        await until(lambda: one.drops[drop])
        assert set(one.drops) == {drop}
    await asyncio.sleep(0.1)  # until the server has seen the end of all connections


@asynccontextmanager
async def withholding(port: int, kind: Kind) -> AsyncIterator[int]:
    """Run a proxy in front of a relay, and yield its port. The proxy drops the client's frames of one type."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(MAX_DATA):
            writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_relay, to_relay = await asyncio.open_connection("127.0.0.1", port)
        back, frames = asyncio.create_task(copy(from_relay, writer)), FrameReader()
        with suppress(OSError):
            to_relay.write(await reader.readexactly(HELLO_SIZE))
            while data := await reader.read(MAX_DATA):
                to_relay.write(b"".join(encode_frame(frame) for frame in frames.feed(data) if frame.kind != kind))
        back.cancel()
        writer.transport.abort()
        to_relay.transport.abort()
        ended.set()

    ended = asyncio.Event()
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]
        await ended.wait()


async def test_the_client_switches_away_from_a_relay_that_drops_datagrams(running, monkeypatch):
    monkeypatch.setattr(health_probes, "ROUND", 0.3)
    async with (
        running() as near,
        running() as far,
        withholding(near.port, Kind.DATAGRAMS) as bad,
        withholding(far.port, Kind.PING) as good,  # without a PONG its round-trip time is infinite
        member(bad, good) as one,
        member(near.port, far.port) as two,
    ):
        await until(lambda: sum("1 other nodes" in finding.message for finding in one.discovery.examine()) == 2)
        arrival = asyncio.create_task(two.receive())
        while not arrival.done():
            one.udp.sendto(b"hello", one.to(two))
            await asyncio.wait([arrival], timeout=0.05)
        assert arrival.result()[0] == b"hello"


def test_a_late_probe_reply_does_not_mark_a_relay_as_healthy():
    ours, theirs = health_probes.HealthProbes(), health_probes.HealthProbes()
    reply = theirs.receive("slow", ours.request_to_send(["slow", "quick"], 0.0), 0.0)
    ours.receive("quick", reply, 0.1)
    assert ours.request_to_send(["slow", "quick"], 1.0) is None
    ours.receive("slow", reply, 2.5)
    assert ours.request_to_send(["slow", "quick"], 3.0)
    ours.receive("slow", reply, 3.1)
    assert ours.silent == {"slow"}


async def test_a_relay_that_keeps_failing_in_the_same_way_is_logged_once(monkeypatch, caplog):
    monkeypatch.setattr(link, "MIN_RETRY", 0.01)
    caplog.set_level("INFO")
    attempts = []

    async def refuse(self):
        attempts.append(self)
        raise OSError(101, "Network is unreachable")

    monkeypatch.setattr(link.RelayLink, "_run_connection", refuse)
    async with member(free_port()):
        await until(lambda: len(attempts) > 3)
    assert caplog.text.count("not connected to the relay") == 1
