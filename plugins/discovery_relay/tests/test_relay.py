"""A relay on loopback: datagrams, streams, and misbehaving clients."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import HELLO_SIZE, MAX_DATA, Frame, Hello, Kind, Purpose, encode_frame, encode_hello

KEY = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
OF_ANOTHER_NONCE = encode_hello(Hello(Purpose.MEMBER, KEY.public_key().public_bytes_raw(), bytes(8)), bytes(32), KEY)


def number(name: str) -> bytes:
    return name.encode().ljust(8, b".")


async def until(is_so: Any) -> None:
    async with asyncio.timeout(60):
        while not is_so():  # noqa: ASYNC110 - the relay has no events for tests
            await asyncio.sleep(0.01)


async def test_clients_of_the_same_network_exchange_datagrams_through_the_relay(running: Any) -> None:
    async with running() as site:
        a = await site.enter("a")
        assert await a.receive() == Frame(Kind.PONG, data=b"am I in?")
        b = await site.enter("b")
        assert await b.receive() == Frame(Kind.HERE, number("a"))
        assert await a.receive() == Frame(Kind.HERE, number("b"))
        a.send("b", b"hello", lane=3)
        b.send("a", bytes(MAX_DATA - 1), lane=4)
        assert await a.receive() == Frame(Kind.DATAGRAMS, number("b"), bytes(MAX_DATA - 1), 4, MAX_DATA - 1)
        await b.receive()
        assert await b.receive() == Frame(Kind.DATAGRAMS, number("a"), b"hello", 3, 5)
        b.writer.close()
        assert await a.receive() == Frame(Kind.GONE, number("b"))


async def test_the_relay_isolates_clients_of_different_networks(running: Any) -> None:
    async with running() as site:
        (a,) = await site.meet("a")
        non_member = await site.enter("b", Ed25519PrivateKey.generate())
        assert (await non_member.receive()).kind == Kind.PONG
        non_member.send("a", b"hello")
        await until(lambda: site.relay.drops[RelayDrop.ABSENT])
        a.writer.write(encode_frame(Frame(Kind.PING)))
        assert (await a.receive()).kind == Kind.PONG
        assert (len(site.relay.rooms), site.relay.rooms.members) == (2, 2)


async def test_the_relay_does_not_notify_other_clients_of_a_reconnect(running: Any) -> None:
    async with running() as site:
        old, b = await site.meet("a", "b")
        new = await site.enter("a")
        assert await old.is_ended()
        assert (await new.receive()).kind == Kind.HERE
        assert (await new.receive()).kind == Kind.PONG
        b.send("a", b"to the new one")
        new.send("b", b"from the new one")
        assert (await new.receive()).data == b"to the new one"
        assert (await b.receive()).data == b"from the new one"
        assert site.relay.drops == {RelayDrop.REPLACED: 1}


async def test_a_stream_is_bidirectional_and_supports_half_close(running: Any) -> None:
    async with running() as site:
        _, b = await site.meet("a", "b")
        caller = await site.stream(Purpose.CALL, "a", "b", b"c" * 16)
        assert await b.receive() == Frame(Kind.CALLED, number("a"), b"c" * 16)
        question = bytes(range(256)) * 40_000  # more than sockets hold: the relay must stop reading for a while
        sending = asyncio.create_task(_send(caller, question))
        answerer = await site.stream(Purpose.ANSWER, "b", "a", b"c" * 16)
        assert await answerer.reader.read() == question
        await sending
        await _send(answerer, b"answer")
        assert await caller.reader.read() == b"answer"
        await until(lambda: not len(site.relay.calls))
        assert site.relay.drops == {}


async def _send(peer: Any, data: bytes) -> None:
    peer.writer.write(data)
    await peer.writer.drain()
    peer.writer.write_eof()


async def test_aborting_one_end_of_a_stream_closes_the_other(running: Any) -> None:
    async with running() as site:
        await site.meet("a", "b")
        caller = await site.stream(Purpose.CALL, "a", "b")
        answerer = await site.stream(Purpose.ANSWER, "b", "a")
        answerer.writer.write(b"up")
        assert await caller.reader.readexactly(2) == b"up"
        caller.writer.transport.abort()
        assert await answerer.is_ended()


async def test_invalid_or_excess_stream_requests_are_refused_immediately(running: Any) -> None:
    async with running(calls=1) as site:
        await site.meet("b")
        for purpose, drop in ((Purpose.CALL, RelayDrop.ABSENT), (Purpose.ANSWER, RelayDrop.UNANSWERED)):
            assert await (await site.stream(purpose, "b", "nobody")).is_ended()
            assert site.relay.drops.pop(drop) == 1
        await site.stream(Purpose.CALL, "a", "b", b"1" * 16)
        await until(lambda: len(site.relay.calls))
        assert await (await site.stream(Purpose.CALL, "a", "b", b"2" * 16)).is_ended()
        assert site.relay.drops == {RelayDrop.BUSY: 1}


async def test_a_stream_that_is_not_accepted_times_out(running: Any) -> None:
    async with running(answer=0.05) as site:
        await site.meet("b")
        assert await (await site.stream(Purpose.CALL, "a", "b")).is_ended()
        assert site.relay.drops == {RelayDrop.UNANSWERED: 1}
        await until(lambda: site.relay.hosts.connections == 1)
        assert len(site.relay.calls) == 0


async def test_a_slow_client_loses_datagrams_without_blocking_other_clients(running: Any) -> None:
    async with running(waiting=1 << 18) as site:
        a, slow, quick = await site.meet("a", "slow", "quick")
        slow.writer.transport.pause_reading()
        while not site.relay.drops[RelayDrop.SLOW]:
            a.send("slow", bytes(MAX_DATA - 1))
            await a.writer.drain()
            await asyncio.sleep(0)
        assert 0 < site.relay.memory <= 1 << 19
        a.send("quick", b"hello")
        assert (await quick.receive()).data == b"hello"
        slow.writer.transport.resume_reading()
        while (await slow.receive()).data != b"again":
            a.send("slow", b"again")
        await until(lambda: not site.relay.memory)


async def test_the_relay_limits_the_total_buffer_memory_of_all_clients(running: Any) -> None:
    async with running(memory=1) as site:
        a, slow = await site.meet("a", "slow")
        slow.writer.transport.pause_reading()
        while not site.relay.drops[RelayDrop.MEMORY]:
            a.send("slow", bytes(1000))
            await asyncio.sleep(0)


async def test_a_relay_that_is_out_of_memory_disconnects_a_client_of_the_largest_network(running: Any) -> None:
    async with running(memory=100_000) as site:
        a, slow = await site.meet("a", "slow")
        other = await site.enter("other", Ed25519PrivateKey.generate())
        await other.receive()
        slow.writer.transport.pause_reading()
        while not site.relay.drops[RelayDrop.MEMORY]:
            a.send("slow", bytes(10_000))
            await asyncio.sleep(0)
        ping = encode_frame(Frame(Kind.PING, data=b"in two parts"))
        other.writer.write(ping[:-1])
        await until(lambda: site.relay.memory < 100_000)
        other.writer.write(ping[-1:])
        assert (await other.receive()).data == b"in two parts"
        await until(lambda: not site.relay.memory)


async def test_a_sender_over_the_rate_limit_is_throttled_without_loss(running: Any) -> None:
    async with running(rate=100_000.0) as site:
        a, b = await site.meet("a", "b")
        began = asyncio.get_running_loop().time()
        for _ in range(50):
            a.send("b", bytes(1000))
        a.writer.write(encode_frame(Frame(Kind.DATAGRAMS, number("b"), b"last", size=4)))
        while (await b.receive()).data != b"last":
            pass
        a.send("b", bytes(1000))
        await b.receive()
        assert asyncio.get_running_loop().time() - began > 0.2
        assert site.relay.drops == {}


@pytest.mark.parametrize(
    ("data", "drop"),
    [
        (b"GET / HTTP/1.1\r\nHost: relay\r\n\r\n".ljust(HELLO_SIZE), RelayDrop.MALFORMED),
        (
            encode_hello(Hello(Purpose.MEMBER, KEY.public_key().public_bytes_raw(), number("a")), bytes(32), KEY),
            RelayDrop.STRANGER,
        ),  # signed for another nonce
        (b"kairoom1\x07" + bytes(HELLO_SIZE - 9), RelayDrop.MALFORMED),
        (b"too little", RelayDrop.LATE),
    ],
)
async def test_the_relay_refuses_an_invalid_or_late_hello_message(running: Any, data: bytes, drop: RelayDrop) -> None:
    async with running(hello=0.3 if drop == RelayDrop.LATE else 60.0) as site:
        peer, _ = await site.connect()
        peer.writer.write(data)
        assert await peer.is_ended()
        await until(lambda: not site.relay.connections)
        assert (site.relay.drops, site.relay.hosts.connections) == ({drop: 1}, 0)


async def test_the_relay_disconnects_a_client_that_sends_an_invalid_frame(running: Any) -> None:
    async with running() as site:
        a, b = await site.meet("a", "b")
        b.send("a", b"the last")
        b.writer.write(b"\xff" * 16)
        assert (await a.receive()).data == b"the last"
        assert await a.receive() == Frame(Kind.GONE, number("b"))
        assert site.relay.drops == {RelayDrop.MALFORMED: 1}


async def test_the_relay_pings_an_idle_client_and_then_disconnects_it(running: Any) -> None:
    async with running(idle=60.0) as site:
        other, silent = await site.meet("other", "silent")
        session = site.relay.rooms.links()[1]
        session.check(session.heard + 29)
        session.check(session.heard + 31)
        assert (await silent.receive()).kind == Kind.PING
        session.check(session.heard + 61)
        assert await other.receive() == Frame(Kind.GONE, number("silent"))
        assert site.relay.drops == {RelayDrop.SILENT: 1}


async def test_the_relay_limits_unfinished_handshakes_per_host(running: Any) -> None:
    async with running(greeting=1) as site:
        await site.connect()
        reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
        assert await reader.read() == b""
        writer.close()
        assert site.relay.drops == {RelayDrop.CROWDED: 1}
