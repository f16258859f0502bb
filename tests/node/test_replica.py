"""A node's own ledger entries when time leaps, and when they do not fit."""

from random import Random

import pytest

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.gossip.state_machine import Gossip
from kairos_core.ledger import quota
from kairos_core.ledger.buckets import LEASES, VALUES, VPN_PEERS
from kairos_core.ledger.entry import Entry, pack, sign_entry
from kairos_core.ledger.hybrid_clock import stamp
from kairos_core.ledger.ledger import Ledger
from kairos_core.node.network_time import NetworkTime
from kairos_core.node.replica import CATCHING_UP, Replica
from kairos_testing.transports import token_for_test

START = 1.8e9
DAY = 86400.0


@pytest.fixture
def replica() -> Replica:
    keyring = Keyring(token_for_test())
    replica = Replica(Gossip(Identity(bytes(32)), keyring, Ledger(keyring.network), Random(1)), NetworkTime())
    replica.tick(0.0, START)
    return replica


@pytest.mark.parametrize("first", [Replica.ready, Replica.keep_house])
@pytest.mark.parametrize("days", [2, 400, -400])
def test_a_node_has_its_own_entries_again_at_once_after_time_has_leapt(replica, days, first):
    me = str(replica.me)
    replica.publish("inventory", me, {"version": 1})
    for unix_now in (START + days * DAY, START + 2):  # the clock may also be corrected again
        replica.tick(replica.now + 1, unix_now)
        first(replica)
        assert replica.get("inventory", me).content == {"version": 1}


def test_deleted_entries_and_expired_address_leases_do_not_return_after_a_freeze(replica):
    me = str(replica.me)
    replica.publish("inventory", me, {"version": 1})
    replica.publish("inventory", me, None)
    replica.publish(LEASES, f"10.1.0.1/{me}", {"renewals": 0})
    replica.tick(2 * DAY, START + 2 * DAY)
    replica.keep_house()
    assert replica.snapshot() == {}


def test_a_deleted_key_is_remembered_only_until_its_tombstone_expires(replica):
    place = ("inventory", str(replica.me))
    replica.publish(*place, {"version": 1})
    replica.publish(*place, None)
    replica.keep_house()
    assert list(replica._published) == [place]
    replica.tick(2 * DAY, START + 2 * DAY)
    replica.keep_house()
    assert not replica._published


@pytest.mark.parametrize(
    ("monotonic", "wall"), [(DAY, DAY), (0, DAY), (0, -DAY)], ids=["freeze", "suspend", "set back"]
)
def test_a_node_catches_up_after_its_start_and_after_each_leap_of_time(replica, monotonic, wall):
    for _ in range(2):
        assert replica.is_catching_up
        for _ in range(10):
            replica.tick(replica.now + CATCHING_UP / 10, replica.unix_now + CATCHING_UP / 10)
        assert not replica.is_catching_up
        replica.tick(replica.now + monotonic, replica.unix_now + wall)


def test_a_node_with_peers_catches_up_when_they_confirm_its_clock_after_a_suspend(replica):
    peers = [Identity(bytes([number]) * 32).peer_id for number in (1, 2)]

    def run_until(now: float, wall: float) -> None:
        replica.tick(now, replica.clock.read(wall, now))
        for peer in peers:
            replica.greeted(peer, int(wall * 1000), None)

    for now in range(0, int(CATCHING_UP) + 1, 60):
        run_until(now, START + now)
    assert not replica.is_catching_up
    run_until(replica.now + 1, START + 2 * DAY)
    assert replica.unix_now == START + 2 * DAY
    assert replica.is_catching_up


def refused(replica) -> list[str]:
    return [each.bucket for each in replica.refused]


@pytest.mark.parametrize("later", [{"rows": "few"}, {"rows": "fewer"}, None])
def test_an_oversized_entry_is_listed_until_a_later_write_succeeds(replica, later):
    me = str(replica.me)
    replica.publish("inventory", me, {"rows": "few"})
    with pytest.raises(ValueError, match=r"has 20,009 bytes, and a ledger entry holds at most 16,384"):
        replica.publish("inventory", me, {"rows": "x" * 20_000})
    replica.publish("names", me, {"port": 53})
    replica.republish()
    replica.keep_house()
    assert refused(replica) == ["inventory"]
    assert replica.get("inventory", me).content == {"rows": "few"}
    replica.publish("inventory", me, later)
    assert refused(replica) == []


def test_a_refused_entry_is_written_when_the_ledger_has_room_but_a_failed_command_is_not(replica, monkeypatch):
    me = str(replica.me)
    monkeypatch.setattr(quota, "MAX_PER_AUTHOR", 0)
    for bucket in ("inventory", VPN_PEERS, VALUES):
        with pytest.raises(ValueError, match="full"):
            replica.publish(bucket, me, {"some": "thing"})
    assert refused(replica) == ["inventory", VPN_PEERS]
    monkeypatch.undo()
    replica.keep_house()
    replica.republish()
    assert refused(replica) == []
    assert [entry.bucket for entry in replica.entries()] == ["inventory"]


def test_a_renewal_by_a_peer_is_saved_but_wakes_no_reader_unless_the_entry_had_expired(replica):
    peer = Identity(bytes([1]) * 32)

    def wakes(value: int, at: float) -> bool:
        replica.tick(at, START + at)
        replica.ready()
        entry = Entry("inventory", str(peer.peer_id), pack(value), peer.peer_id, stamp(START + at))
        replica.take_entries([sign_entry(entry, peer, replica.ledger.network).raw], peer.peer_id)
        ready = replica.ready()
        assert list(ready.entries) == [(entry.bucket, entry.key)]
        return ready.is_changed

    assert wakes(1, at=1.0)
    assert not wakes(1, at=DAY / 4)
    assert wakes(2, at=DAY / 2)
    assert wakes(2, at=2 * DAY)
