import asyncio
import time
from contextlib import suppress

import pytest

from kairos_core.errors import TransportError
from kairos_core.gossip import stream_sync
from kairos_core.gossip.blocklist import FORGERIES
from kairos_core.gossip.wire import Done, Entries, Hello, Offer, encode_message
from kairos_core.model import Address, PeerId
from kairos_core.node import dialer, session
from kairos_core.node.dialer import SyncRequest
from kairos_core.runtime import sessions as sessions_module
from kairos_core.runtime.clock import SystemClock
from tests.virtual_clock import virtual_clock

HELLO = encode_message(Hello(7373, int(time.time() * 1000)))


async def ended(stream) -> None:
    """Read to the end of a stream."""
    async with asyncio.timeout(5):
        with suppress(TransportError):
            while True:
                await stream.receive()


@pytest.mark.parametrize(
    ("messages", "drop"),
    [
        ([b"\xc1"], "malformed"),
        ([encode_message(Done())], "bad_hello"),
        ([b"\x94\x01\x02\xcd\x1c\xcd\x00"], "version"),
        ([HELLO, b"\x91\x09"], "unknown_kind"),
        ([HELLO, HELLO], "malformed"),
        ([HELLO, encode_message(Offer(b"")), encode_message(Offer(b""))], "malformed"),
        ([HELLO, encode_message(Offer(bytes(24)))], "oversized"),
        ([HELLO, encode_message(Entries((b"short",))), encode_message(Done())], "truncated"),
    ],
)
async def test_an_invalid_message_from_a_peer_ends_its_session(world, monkeypatch, messages, drop):
    monkeypatch.setattr(stream_sync, "MAX_ENTRIES", 2)
    one, two = await world.peer("one"), await world.peer("two")
    stream = await two.connect(one)
    for message in messages:
        await stream.send(message)
    await ended(stream)
    assert one.drops == {drop: 1}
    await world.meet(one, two)  # the next one is taken as if nothing had been


async def test_a_silent_peer_is_disconnected(world, monkeypatch):
    monkeypatch.setattr(sessions_module, "SESSION_TIME", 0.02)
    one, two = await world.peer("one"), await world.peer("two")
    stream = await two.connect(one)
    await stream.send(HELLO)
    await ended(stream)
    assert one.drops == {"slow_peer": 1}


async def test_a_peer_that_does_not_read_is_disconnected(world, monkeypatch):
    monkeypatch.setattr(sessions_module, "SESSION_TIME", 0.05)
    monkeypatch.setattr("kairos_core.gossip.wire.BATCH_BYTES", 100)
    one, two = await world.peer("one"), await world.peer("two")
    for number in range(20):
        one.driver.publish("values", f"k{number}", "x" * 100)
    stream = await two.connect(one)
    await stream.send(HELLO)
    await stream.send(encode_message(Offer(b"")))
    await world.until(lambda: one.drops)
    assert one.drops == {"slow_peer": 1}


async def test_received_entries_are_kept_when_a_peer_disconnects_mid_session(world):
    one, two = await world.peer("one"), await world.peer("two")
    two.write("reports", {"role": "worker"})
    stream = await two.connect(one)
    await stream.send(HELLO)
    await stream.send(encode_message(Entries(tuple(entry.raw for entry in two.driver.entries()))))
    await one.until(lambda: one.reads("reports", str(two.id)) is not None)
    await stream.close()
    assert one.drops == {}
    await world.meet(one, two)


async def test_an_outgoing_session_times_out_if_the_peer_goes_silent(world, monkeypatch):
    monkeypatch.setattr(sessions_module, "SESSION_TIME", 0.05)
    one, two = await world.peer("one"), await world.peer("two")
    two.transport.host.accept = lambda stream: None
    one.sessions.reconcile(two.address)
    await world.until(lambda: one.drops)
    assert one.drops == {"slow_peer": 1}
    assert not one.sessions._dialer._dialling


async def test_the_number_of_incoming_sessions_is_limited(world, monkeypatch):
    monkeypatch.setattr(sessions_module, "MAX_SESSIONS", 2)
    one, two = await world.peer("one"), await world.peer("two")
    held = [await two.connect(one) for _ in range(2)]
    await ended(await two.connect(one))
    assert one.drops == {"too_many_sessions": 1}
    for stream in held:
        await stream.close()
    await world.meet(one, two)


async def test_the_number_of_outgoing_sessions_is_limited(world, monkeypatch):
    one = await world.peer("one")
    under_way: list[Address] = []
    most, release = 0, asyncio.Event()

    async def slow(address: Address):
        nonlocal most
        under_way.append(address)
        most = max(most, len(under_way))
        await release.wait()
        under_way.remove(address)
        raise TransportError("nobody is there")

    one.transport.connect = slow
    with virtual_clock():
        for number in range(3 * sessions_module.MAX_DIALS):
            one.sessions.found(Address(f"10.0.0.{number}", 1))
        await world.until(lambda: len(under_way) == sessions_module.MAX_DIALS)
        release.set()
        await world.until(lambda: not one.sessions._dialer._dialling)
        assert most == sessions_module.MAX_DIALS


async def test_a_finished_session_frees_its_slot_for_the_next_one(world, monkeypatch):
    monkeypatch.setattr(sessions_module, "MAX_SESSIONS", 1)
    one, two = await world.peer("one"), await world.peer("two")
    for _ in range(5):
        stream = await two.connect(one)
        await stream.close()
        await world.until(lambda: not one.sessions._inbound)
    assert one.drops == {}


async def test_a_discovered_node_becomes_a_peer_before_its_stream_opens(world):
    one, two = await world.peer("one"), await world.peer("two")
    for peer in (one, two):
        peer.write("peers", {"addresses": [str(peer.address)]})
    hanging = asyncio.Event()
    connect = one.transport.connect

    async def late(address: Address):
        await hanging.wait()
        return await connect(address)

    one.transport.connect = late
    one.sessions.found(two.address)
    for peer in (one, two):
        await peer.until(lambda peer=peer: len(peer.driver.gossip.membership.alive()) == 1)
    hanging.set()
    await world.until(lambda: not one.sessions._dialer._dialling)
    assert one.driver.clock._heard, "the stream is for the clocks"


async def test_a_peer_that_sends_forged_entries_is_disconnected_and_temporarily_blocked(world):
    one, two, three = [await world.peer(name) for name in ("one", "two", "three")]
    await world.meet(one, three)
    two.write("reports", {"role": "worker"})
    raw = next(iter(two.driver.entries())).raw
    forged = tuple(raw[:-64] + bytes([n]) * 64 for n in range(200))
    stream = await two.connect(one)
    await stream.send(HELLO)
    await stream.send(encode_message(Entries(forged)))
    await ended(stream)
    assert one.drops["bad_signature"] == FORGERIES
    assert one.drops["shunned"] == session.TAKEN_AT_ONCE - FORGERIES + 1, "and the rest is not looked at"
    before = one.drops["shunned"]
    await ended(await two.connect(one))
    assert one.drops["shunned"] == before + 1
    one.sessions.reconcile(two.address)
    await world.until(lambda: not one.sessions._dialer._dialling)
    assert one.drops["shunned"] == before + 2, "nor is it dialled with more success"
    three.write("reports", {"role": "master"})
    await one.until(lambda: one.reads("reports", str(three.id)) is not None)


async def test_more_peers_are_asked_for_their_time_when_clocks_disagree(world):
    one, two, three = [await world.peer(name) for name in ("one", "two", "three")]
    await world.meet(one, two, three)
    late = await world.peer("late", clock=SystemClock(lambda: time.time() - 86_400))
    for peer in (one, two, three, late):
        peer.write("peers", {"addresses": [str(peer.address)]})
    late.sessions.reconcile(one.address)
    await world.until(lambda: late.driver.clock._heard.keys() >= {one.id, two.id, three.id})
    assert late.driver.clock.warning is not None


async def test_no_more_peers_are_asked_for_their_time_when_clocks_agree(world):
    one, two = await world.peer("one"), await world.peer("two")
    await world.meet(one, two)
    await world.until(lambda: not one.sessions._dialer._dialling)

    def asked() -> list[Address]:
        one.driver.replica._query_clocks()
        return [dial.address for dial in one.driver.replica.ready().dials]

    assert asked() == []
    one.driver.clock.heard(PeerId(b"x" * 32), 0)
    assert asked() == [], "it was heard already"
    one.driver.clock._heard.pop(two.id)
    assert asked() == [two.address]


async def test_forged_discovery_announcements_use_bounded_memory(world, monkeypatch):
    monkeypatch.setattr(dialer, "MAX_WAITING", 4)
    monkeypatch.setattr(dialer, "MAX_REMEMBERED", 8)
    one = await world.peer("one")
    with virtual_clock():
        for turn in range(5):
            for number in range(6):
                one.sessions.found(Address(f"10.0.{turn}.{number}", 1))
            await world.until(lambda: not one.sessions._dialer._dialling)
        assert one.drops == {"too_many_sessions": 10}
        assert len(one.sessions._dialer._not_before) == 8


@pytest.mark.parametrize("lives", [False, True])
async def test_a_hanging_connection_attempt_does_not_delay_requests_to_a_live_peer(world, lives):
    one, two = await world.peer("one"), await world.peer("two")
    two.driver.publish("values", "k", 1)
    if lives:
        await world.meet(one, two)
        await world.until(lambda: not one.sessions._dialer._dialling)
    connect, dials = one.transport.connect, []

    async def hang_once(address: Address):
        dials.append(address)
        if len(dials) == 1:
            await asyncio.Event().wait()
        return await connect(address)

    one.transport.connect = hang_once
    one.sessions._dialer._begin(two.address, dialer.WHOLE, is_heard=False)  # begun when nothing answered there
    one.driver.flush()
    await world.until(lambda: dials)
    errand = dialer.WHOLE if lives else SyncRequest(want=tuple(two.driver.ledger.short_ids()))
    one.sessions.reconcile(two.address, errand)
    await world.until(lambda: dials == [two.address] * 2)
    await one.until(lambda: one.driver.ledger.digest == two.driver.ledger.digest)


async def test_requests_to_a_peer_are_queued_while_another_is_running(world):
    one, two = await world.peer("one"), await world.peer("two")
    for number in range(4):
        two.driver.publish("values", f"k{number}", number)
    ids = [entry.short_id for entry in two.driver.entries()]
    connect, dials, free = one.transport.connect, [], asyncio.Event()

    async def slow(address: Address):
        dials.append(address)
        await free.wait()
        return await connect(address)

    one.transport.connect = slow
    for short_id in ids:
        one.sessions.reconcile(two.address, SyncRequest(want=(short_id,)))
    await world.until(lambda: dials)
    free.set()
    await one.until(lambda: len(one.driver.ledger) == 4)
    await world.until(lambda: not one.sessions._dialer._dialling)
    assert dials == [two.address] * 2
    assert one.sessions._dialer._waiting == {}


async def test_an_unreachable_address_is_not_redialled_immediately(world):
    one = await world.peer("one")
    nowhere, dials = Address("10.9.9.9", 1), []
    connect = one.transport.connect

    async def counting(address: Address):
        dials.append(address)
        return await connect(address)

    one.transport.connect = counting
    for _ in range(3):
        one.sessions.found(nowhere)
        await world.until(lambda: not one.sessions._dialer._dialling)
    assert dials == [nowhere]


async def test_a_rediscovered_live_peer_is_not_dialled_again(world):
    one, two = await world.peer("one"), await world.peer("two")
    await world.meet(one, two)
    await world.until(lambda: not one.sessions._dialer._dialling)
    one.sessions.found(two.address)
    assert not one.sessions._dialer._dialling


async def test_a_non_member_cannot_open_a_session(world):
    one, stranger = await world.peer("one"), await world.peer("two", token="another")
    stranger.sessions.reconcile(one.address)
    await world.until(lambda: not stranger.sessions._dialer._dialling)
    assert one.drops == {"stranger": 1}
    assert not one.driver.gossip.membership.members


async def test_a_node_with_a_wrong_clock_signs_its_entries_again_with_network_time(world):
    peers = [await world.peer("one"), await world.peer("two")]
    await world.meet(*peers)
    wrong, began = SystemClock(lambda: time.time() + 86_400), time.monotonic()
    late = await world.peer("late", clock=wrong)
    key = late.write("reports", {"role": "worker"})
    for peer in peers:
        late.sessions.reconcile(peer.address)
    for peer in peers:
        await peer.until(lambda peer=peer: peer.reads("reports", key) == {"role": "worker"})
    error = wrong.now() - time.time()
    assert -1 - (time.monotonic() - began) < error < 1, "it lags by the time that a hello was under way, at most"
    assert "ahead of the network's" in wrong.warning
    assert peers[0].driver.clock.warning is None


async def test_a_node_connects_to_a_discovered_address_only_after_a_probe_is_answered(world, monkeypatch):
    one, two = await world.peer("one"), await world.peer("two")
    for peer in (one, two):
        peer.write("peers", {"addresses": [str(peer.address)]})
    monkeypatch.setattr(sessions_module, "KNOCKS", (0.01,) * 20)
    dialled: list[Address] = []
    connect = one.transport.connect

    async def noted(address: Address):
        dialled.append(address)
        return await connect(address)

    one.transport.connect = noted
    nobody = Address("10.0.0.9", 1)
    for address in (nobody, two.address, two.address):
        one.sessions.knock(address)
    await one.until(lambda: len(one.driver.gossip.membership.alive()) == 1)
    await world.until(lambda: not one.sessions._punching)
    assert set(dialled) <= {two.address}
    one.sessions.knock(two.address)
    assert not one.sessions._punching, "it lives"


async def test_forged_addresses_get_a_limited_number_of_probes_and_no_connection_attempt(world, monkeypatch):
    monkeypatch.setattr(sessions_module, "KNOCKS", (0.001,) * 3)
    one, sent = await world.peer("one"), []
    one.write("peers", {"addresses": [str(one.address)]})
    one.transport.send = lambda datagram, destination: sent.append(destination)
    for number in range(400):
        one.sessions.knock(Address(f"10.0.{number // 250}.{number % 250}", 1))
    await world.until(lambda: not one.sessions._punching)
    assert one.drops == {"too_many_sessions": 400 - sessions_module.MAX_KNOCKED}
    assert len(sent) == sessions_module.MAX_KNOCKED * 4
    assert not one.sessions._dialer._dialling


@pytest.mark.parametrize("takes_datagrams", [True, False])
async def test_a_peer_is_recorded_at_the_source_address_of_its_datagrams(world, monkeypatch, takes_datagrams):
    one, two = await world.peer("one"), await world.peer("two")
    outside, connect, met = Address("192.0.2.1", 40_000), one.transport.connect, []

    async def through_a_router(address: Address):
        stream = await connect(address)
        stream.address, stream.takes_datagrams = outside, takes_datagrams
        return stream

    monkeypatch.setattr(one.transport, "connect", through_a_router)
    monkeypatch.setattr(one.driver.gossip, "met", lambda _, address, _now: met.append(address))
    one.sessions.reconcile(two.address)
    await world.until(lambda: met)
    assert met == [outside if takes_datagrams else Address(outside.host, two.address.port)]
