"""Entries of offline authors are republished by one member at a time, in batches, and only while needed."""

import hashlib
from collections.abc import Iterable

import pytest

from kairos_core.crypto.identity import Identity
from kairos_core.gossip import republisher
from kairos_core.gossip.republisher import Republisher
from kairos_core.gossip.wire import tag_of
from kairos_core.ledger.entry import LEASE, MAX_VALUE, Entry, pack, sign_entry
from kairos_core.ledger.hybrid_clock import stamp
from kairos_core.ledger.ledger import Ledger, draft

NETWORK = b"n" * 16
NOW = 1_800_000_000.0
LATE = NOW + 0.8 * LEASE
AUTHOR = Identity(b"author".ljust(32))


class Member:
    """A ledger and its republisher."""

    def __init__(self, name: str) -> None:
        self.identity, self.ledger = Identity(name.encode().ljust(32)), Ledger(NETWORK)
        self.republisher = Republisher(self.ledger, self.identity.peer_id)
        self.tag = tag_of(self.identity.peer_id, NETWORK)

    def republish(self, others: Iterable[Member], now: float) -> int:
        """Run a round, deliver its entries to the others, and return how many changed."""
        others = [other for other in others if other is not self]
        changes = self.republisher.plan([other.tag for other in others], now)
        for key, value in changes.items():
            entry = self.ledger.write(self.identity, draft(self.identity.peer_id, "carried", key, value), now).entry
            for other in others:
                other.ledger.take(entry.raw, now)
        return len(changes)

    def batches(self, now: float) -> list[Entry]:
        return [e for e in self.ledger.read(now) if (e.bucket, e.author) == ("carried", self.identity.peer_id)]

    def reads(self, key: str, now: float) -> object:
        entry = self.ledger.get("values", key, now)
        return entry.content if entry else None


def write(members: Iterable[Member], values: dict[str, object], now: float = NOW) -> None:
    author = Ledger(NETWORK)
    for key, value in values.items():
        raw = author.write(AUTHOR, draft(AUTHOR.peer_id, "values", key, value), now).entry.raw
        for member in members:
            member.ledger.take(raw, now)


@pytest.fixture
def members() -> list[Member]:
    return [Member(f"member {number}") for number in range(5)]


def test_an_entry_is_not_republished_while_its_author_can_still_renew_it(members: list[Member]) -> None:
    write(members, {"site": "north"})
    assert not any(member.republish(members, NOW + LEASE / 2) for member in members)


def test_an_expiring_ledger_entry_is_republished_so_that_new_nodes_can_read_it(members: list[Member]) -> None:
    write(members, {"site": "north", "colour": "blue"})
    assert sum(member.republish(members, LATE) for member in members) in (1, 2)
    assert sum(member.republish(members, LATE + 60) for member in members) == 0
    newcomer = Member("newcomer")
    for batch in (batch for member in members for batch in member.batches(LATE)):
        newcomer.ledger.take(batch.raw, LATE)
    assert (newcomer.reads("site", LATE + LEASE / 2), newcomer.reads("colour", LATE)) == ("north", "blue")


def test_another_member_republishes_an_entry_when_its_republisher_goes_offline(members: list[Member]) -> None:
    write(members, {"site": "north"})
    (first,) = [member for member in members if member.republish(members, LATE)]
    rest = [member for member in members if member is not first]
    assert sum(member.republish(rest, LATE + LEASE / 2) for member in rest) == 0, "all hold what it has published"
    assert sum(member.republish(rest, LATE + 0.8 * LEASE) for member in rest) == 1


def test_another_member_takes_over_if_one_fails_to_republish_an_entry(members: list[Member]) -> None:
    crowd = [*members, *(Member(f"bridge {number}") for number in range(40))]
    write(members, {"site": "north"})
    rounds = 0
    while not any(member.republish(crowd, LATE + 60 * rounds) for member in members):
        rounds += 1
        assert rounds < 5


def test_republishing_stops_when_the_key_is_overwritten(members: list[Member]) -> None:
    write(members, {"site": "north"})
    (chosen,) = [member for member in members if member.republish(members, LATE)]
    write(members, {"site": "south"}, LATE + 10)
    assert chosen.republish(members, LATE + 60) == 1
    assert chosen.batches(LATE + 60) == []
    assert {member.reads("site", LATE + 60) for member in members} == {"south"}


def test_if_two_members_republish_the_same_entry_one_of_them_stops(members: list[Member]) -> None:
    one, other = members[:2]
    write([one, other], {"site": "north"})
    for alone in (one, other):
        assert alone.republish([], LATE) == 1
    for member, peer in ((one, other), (other, one)):
        for batch in member.batches(LATE):
            peer.ledger.take(batch.raw, LATE)
    assert one.republish([other], LATE + 60) + other.republish([one], LATE + 60) == 1
    assert len(one.batches(LATE + 60)) + len(other.batches(LATE + 60)) == 1


def test_republishing_batches_small_ledger_values_and_splits_very_large_ones(members: list[Member]) -> None:
    one, *_ = members
    largest = "".join(hashlib.sha256(bytes([n & 255, n >> 8])).hexdigest() for n in range(256))[: MAX_VALUE - 3]
    write([one], {f"k{n}": "x" * 50 for n in range(200)} | {"largest": largest})
    now = LATE
    while one.republish([], now):
        now += 60
    batches = one.batches(now)
    assert len(batches) < 8
    newcomer = Member("newcomer")
    for batch in reversed(batches):
        newcomer.ledger.take(batch.raw, now)
    assert newcomer.reads("largest", now) == largest
    assert sum(entry.bucket == "values" for entry in newcomer.ledger.read(now)) == 201


def test_each_republishing_round_publishes_a_limited_number_of_entries(members: list[Member]) -> None:
    one, *_ = members
    write([one], {f"k{n}": "x" * 9000 for n in range(100)})
    changed = [one.republish([], LATE + 60 * n) for n in range(8)]
    assert max(changed) <= republisher.MAX_BATCHES
    assert len(one.batches(LATE + 500)) == 100
    assert changed[-1] == 0


def test_a_forged_copy_does_not_stop_members_from_republishing_the_real_entry(members: list[Member]) -> None:
    one, liar, *_ = members
    write([one], {"site": "north"})
    (original,) = one.ledger.archive
    false = [original.body + bytes(64)]
    key, peer = f"0/{liar.identity.peer_id}", liar.identity.peer_id
    lie = sign_entry(Entry("carried", key, pack(false), peer, stamp(LATE)), liar.identity, NETWORK)
    one.ledger.take(lie.raw, LATE)
    assert one.republish([liar], LATE) == 1


@pytest.mark.parametrize("payload", [None, 5, "text", {"a": 1}, [1, None], b"half", [b""]])
@pytest.mark.parametrize("name", ["0", "x.1", "00.2", ""])
def test_malformed_republished_batches_raise_no_error(payload: object, name: str, members: list[Member]) -> None:
    one, liar, *_ = members
    entry = Entry("carried", f"{name}/{liar.identity.peer_id}", pack(payload), liar.identity.peer_id, stamp(NOW))
    one.ledger.take(sign_entry(entry, liar.identity, NETWORK).raw, NOW)
    assert one.republish([liar], NOW) == 0
