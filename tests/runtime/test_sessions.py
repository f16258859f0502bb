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
async def test_what_a_peer_says_wrong_ends_its_session_and_is_counted(world, monkeypatch, messages, drop):
    monkeypatch.setattr(stream_sync, "MAX_ENTRIES", 2)
    one, two = await world.peer("one"), await world.peer("two")
    stream = await two.connect(one)
    for message in messages:
        await stream.send(message)
    await ended(stream)
    assert one.drops == {drop: 1}
    await world.meet(one, two)  # the next one is taken as if nothing had been


async def test_a_peer_that_says_nothing_is_let_go(world, monkeypatch):
    monkeypatch.setattr(sessions_module, "SESSION_TIME", 0.02)
    one, two = await world.peer("one"), await world.peer("two")
    stream = await two.connect(one)
    await stream.send(HELLO)
    await ended(stream)
    assert one.drops == {"slow_peer": 1}


async def test_a_peer_that_does_not_read_is_let_go_too(world, monkeypatch):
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


async def test_a_peer_that_leaves_in_the_middle_costs_nothing_and_what_it_gave_is_kept(world):
    one, two = await world.peer("one"), await world.peer("two")
    two.write("reports", {"role": "worker"})
    stream = await two.connect(one)
    await stream.send(HELLO)
    await stream.send(encode_message(Entries(tuple(entry.raw for entry in two.driver.entries()))))
    await one.until(lambda: one.reads("reports", str(two.id)) is not None)
    await stream.close()
    assert one.drops == {}
    await world.meet(one, two)


async def test_a_peer_that_falls_silent_in_the_middle_of_our_dial_ends_it(world, monkeypatch):
    monkeypatch.setattr(sessions_module, "SESSION_TIME", 0.05)
    one, two = await world.peer("one"), await world.peer("two")
    two.transport.host.accept = lambda stream: None
    one.sessions.reconcile(two.address)
    await world.until(lambda: one.drops)
    assert one.drops == {"slow_peer": 1}
    assert not one.sessions._dialer._dialling


async def test_only_so_many_peers_are_answered_at_once(world, monkeypatch):
    monkeypatch.setattr(sessions_module, "MAX_SESSIONS", 2)
    one, two = await world.peer("one"), await world.peer("two")
    held = [await two.connect(one) for _ in range(2)]
    await ended(await two.connect(one))
    assert one.drops == {"too_many_sessions": 1}
    for stream in held:
        await stream.close()
    await world.meet(one, two)


async def test_only_so_many_peers_are_dialled_at_once(world, monkeypatch):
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
    for number in range(3 * sessions_module.MAX_DIALS):
        one.sessions.found(Address(f"10.0.0.{number}", 1))
    await world.until(lambda: len(under_way) == sessions_module.MAX_DIALS)
    release.set()
    await world.until(lambda: not one.sessions._dialer._dialling)
    assert most == sessions_module.MAX_DIALS


async def test_a_place_that_a_session_has_left_is_given_to_the_next(world, monkeypatch):
    monkeypatch.setattr(sessions_module, "MAX_SESSIONS", 1)
    one, two = await world.peer("one"), await world.peer("two")
    for _ in range(5):
        stream = await two.connect(one)
        await stream.close()
        await world.until(lambda: not one.sessions._inbound)
    assert one.drops == {}


async def test_a_discovered_node_is_known_before_its_stream_is_open(world):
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


async def test_a_peer_that_brings_forged_entries_is_let_go_and_refused_for_a_while(world):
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


async def test_where_clocks_disagree_further_peers_are_asked_for_theirs(world):
    one, two, three = [await world.peer(name) for name in ("one", "two", "three")]
    await world.meet(one, two, three)
    late = await world.peer("late", clock=SystemClock(lambda: time.time() - 86_400))
    for peer in (one, two, three, late):
        peer.write("peers", {"addresses": [str(peer.address)]})
    late.sessions.reconcile(one.address)
    await world.until(lambda: late.driver.clock._heard.keys() >= {one.id, two.id, three.id})
    assert late.driver.clock.warning is not None


async def test_where_clocks_agree_nobody_is_asked(world):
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


async def test_invented_announcements_fill_no_memory(world, monkeypatch):
    monkeypatch.setattr(dialer, "MAX_WAITING", 4)
    monkeypatch.setattr(dialer, "MAX_REMEMBERED", 8)
    one = await world.peer("one")
    for turn in range(5):
        for number in range(6):
            one.sessions.found(Address(f"10.0.{turn}.{number}", 1))
        await world.until(lambda: not one.sessions._dialer._dialling)
    assert one.drops == {"too_many_sessions": 10}
    assert len(one.sessions._dialer._not_before) == 8


@pytest.mark.parametrize("lives", [False, True])
async def test_an_errand_with_a_peer_that_is_heard_does_not_wait_for_a_dial_that_hangs(world, lives):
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


async def test_errands_that_come_while_one_is_run_are_run_after_it(world):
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


async def test_an_address_that_leads_nowhere_is_not_dialled_again_at_once(world):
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


async def test_a_living_peer_that_is_found_again_is_not_dialled(world):
    one, two = await world.peer("one"), await world.peer("two")
    await world.meet(one, two)
    await world.until(lambda: not one.sessions._dialer._dialling)
    one.sessions.found(two.address)
    assert not one.sessions._dialer._dialling


async def test_a_stranger_gets_no_session(world):
    one, stranger = await world.peer("one"), await world.peer("two", token="another")
    stranger.sessions.reconcile(one.address)
    await world.until(lambda: not stranger.sessions._dialer._dialling)
    assert one.drops == {"stranger": 1}
    assert not one.driver.gossip.membership.members


async def test_a_node_whose_clock_is_a_day_off_goes_by_its_peers_and_signs_again_what_it_wrote(world):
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


async def test_an_address_at_which_was_knocked_is_dialled_when_a_peer_answers_and_not_before(world, monkeypatch):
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


async def test_hundreds_of_invented_addresses_are_knocked_at_a_few_at_a_time_and_never_dialled(world, monkeypatch):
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
async def test_a_peer_is_met_where_its_datagrams_come_from(world, monkeypatch, takes_datagrams):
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
