"""Tests of the relay's limits on networks, streams and hosts. They use no sockets."""

from __future__ import annotations

import pytest
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import Hello, Purpose
from kairos_discovery_relay.server.limits import ConnectionCounts, Limits, host_of
from kairos_discovery_relay.server.room_table import PendingStreams, RoomTable

from kairos_core import ProtocolError


def test_the_relay_forgets_a_network_when_its_last_client_leaves() -> None:
    rooms: RoomTable[str] = RoomTable(Limits())
    links, replaced = rooms.enter(b"room", b"a", "link a")
    rooms.enter(b"room", b"b", "link b")
    assert (links, replaced, rooms.members, len(rooms)) == ({b"a": "link a", b"b": "link b"}, None, 2, 1)
    assert rooms.leave(b"room", b"a", "link a")
    assert rooms.leave(b"room", b"b", "link b")
    assert (rooms.members, len(rooms), rooms.find(b"room", b"a")) == (0, 0, None)


def test_a_client_can_reconnect_when_its_network_is_at_the_client_limit() -> None:
    rooms: RoomTable[str] = RoomTable(Limits(members=1))
    rooms.enter(b"room", b"a", "old")
    assert rooms.enter(b"room", b"a", "new")[1] == "old"
    assert not rooms.leave(b"room", b"a", "old")
    assert (rooms.find(b"room", b"a"), rooms.members) == ("new", 1)
    with pytest.raises(ProtocolError, match=RelayDrop.ROOM_FULL):
        rooms.enter(b"room", b"b", "other")


def test_a_relay_at_its_network_limit_still_accepts_clients_of_known_networks() -> None:
    rooms: RoomTable[str] = RoomTable(Limits(rooms=1))
    rooms.enter(b"room", b"a", "a")
    with pytest.raises(ProtocolError, match=RelayDrop.NO_ROOM):
        rooms.enter(b"another", b"a", "a")
    rooms.enter(b"room", b"b", "b")
    assert rooms.links() == ["a", "b"]


CALL = Hello(Purpose.CALL, b"room", b"a", receiver=b"b", call=b"1")
ANSWER = Hello(Purpose.ANSWER, b"room", b"b", call=b"1")


def test_only_the_target_client_can_accept_a_stream_and_only_once() -> None:
    calls: PendingStreams[str] = PendingStreams(Limits())
    calls.open(CALL, "caller")
    with pytest.raises(ProtocolError, match=RelayDrop.UNANSWERED):
        calls.answer(Hello(Purpose.ANSWER, b"room", b"c", call=b"1"))
    assert calls.answer(ANSWER) == "caller"
    with pytest.raises(ProtocolError, match=RelayDrop.UNANSWERED):
        calls.answer(ANSWER)
    assert len(calls) == 1
    calls.close(CALL)
    assert len(calls) == 0


def test_the_relay_limits_the_open_streams_of_each_network() -> None:
    calls: PendingStreams[str] = PendingStreams(Limits(calls=1))
    calls.open(CALL, "caller")
    with pytest.raises(ProtocolError, match=RelayDrop.BUSY):
        calls.open(Hello(Purpose.CALL, b"room", b"a", receiver=b"b", call=b"2"), "second")
    calls.open(Hello(Purpose.CALL, b"another", b"a", receiver=b"b", call=b"1"), "of another room")
    calls.close(CALL)
    with pytest.raises(ProtocolError, match=RelayDrop.UNANSWERED):
        calls.answer(ANSWER)
    calls.open(CALL, "again")


def test_per_host_limits_apply_to_an_ipv4_address_or_ipv6_prefix() -> None:
    assert host_of("192.0.2.1") == host_of("::ffff:192.0.2.1") == "192.0.2.1"
    assert host_of("2001:db8:1:2:3::4") == host_of("2001:db8:1:2::1") == "2001:db8:1:2::"
    assert host_of("fe80::1%eth0") == "fe80::"


def test_handshakes_and_connections_are_limited_per_host_and_in_total() -> None:
    hosts = ConnectionCounts(Limits(greeting=1, host=2, connections=3))
    hosts.arrive("a")
    with pytest.raises(ProtocolError, match=RelayDrop.CROWDED):
        hosts.arrive("a")
    hosts.greet("a")
    hosts.arrive("a")
    hosts.greet("a")
    with pytest.raises(ProtocolError, match=RelayDrop.CROWDED):
        hosts.arrive("a")
    hosts.arrive("b")
    with pytest.raises(ProtocolError, match=RelayDrop.CROWDED):
        hosts.arrive("c")
    hosts.leave("a")
    hosts.arrive("c")
    assert hosts.connections == 3
