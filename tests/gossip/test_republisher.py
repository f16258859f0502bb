"""Who carries what: one member after the other, as much as fits, and no longer than it is needed."""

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
    """A ledger and its carrier."""

    def __init__(self, name: str) -> None:
        self.identity, self.ledger = Identity(name.encode().ljust(32)), Ledger(NETWORK)
        self.carrier = Republisher(self.ledger, self.identity.peer_id)
        self.tag = tag_of(self.identity.peer_id, NETWORK)

    def carries(self, others: Iterable["Member"], now: float) -> int:
        """Do a round, tell the others, and say how many entries changed."""
        others = [other for other in others if other is not self]
        changes = self.carrier.plan([other.tag for other in others], now)
        for key, value in changes.items():
            entry = self.ledger.write(self.identity, draft(self.identity.peer_id, "carried", key, value), now).entry
            for other in others:
                other.ledger.take(entry.raw, now)
        return len(changes)

    def loads(self, now: float) -> list[Entry]:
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


def test_nobody_carries_what_its_author_signs_again(members: list[Member]) -> None:
    write(members, {"site": "north"})
    assert not any(member.carries(members, NOW + LEASE / 2) for member in members)


def test_one_carries_and_who_comes_later_reads_it(members: list[Member]) -> None:
    write(members, {"site": "north", "colour": "blue"})
    assert sum(member.carries(members, LATE) for member in members) in (1, 2)
    assert sum(member.carries(members, LATE + 60) for member in members) == 0
    newcomer = Member("newcomer")
    for load in (load for member in members for load in member.loads(LATE)):
        newcomer.ledger.take(load.raw, LATE)
    assert (newcomer.reads("site", LATE + LEASE / 2), newcomer.reads("colour", LATE)) == ("north", "blue")


def test_another_steps_in_when_a_carrier_has_gone(members: list[Member]) -> None:
    write(members, {"site": "north"})
    (first,) = [member for member in members if member.carries(members, LATE)]
    rest = [member for member in members if member is not first]
    assert sum(member.carries(rest, LATE + LEASE / 2) for member in rest) == 0, "all hold what it has published"
    assert sum(member.carries(rest, LATE + 0.8 * LEASE) for member in rest) == 1


def test_who_comes_first_and_does_not_carry_is_passed_over(members: list[Member]) -> None:
    crowd = [*members, *(Member(f"bridge {number}") for number in range(40))]
    write(members, {"site": "north"})
    rounds = 0
    while not any(member.carries(crowd, LATE + 60 * rounds) for member in members):
        rounds += 1
        assert rounds < 5


def test_carrying_ends_when_somebody_writes_the_key_anew(members: list[Member]) -> None:
    write(members, {"site": "north"})
    (carrier,) = [member for member in members if member.carries(members, LATE)]
    write(members, {"site": "south"}, LATE + 10)
    assert carrier.carries(members, LATE + 60) == 1
    assert carrier.loads(LATE + 60) == []
    assert {member.reads("site", LATE + 60) for member in members} == {"south"}


def test_of_two_that_carry_the_same_one_stops(members: list[Member]) -> None:
    one, other = members[:2]
    write([one, other], {"site": "north"})
    for alone in (one, other):
        assert alone.carries([], LATE) == 1
    for member, peer in ((one, other), (other, one)):
        for load in member.loads(LATE):
            peer.ledger.take(load.raw, LATE)
    assert one.carries([other], LATE + 60) + other.carries([one], LATE + 60) == 1
    assert len(one.loads(LATE + 60)) + len(other.loads(LATE + 60)) == 1


def test_many_values_go_into_few_entries_and_the_largest_into_two(members: list[Member]) -> None:
    one, *_ = members
    largest = "".join(hashlib.sha256(bytes([n & 255, n >> 8])).hexdigest() for n in range(256))[: MAX_VALUE - 3]
    write([one], {f"k{n}": "x" * 50 for n in range(200)} | {"largest": largest})
    now = LATE
    while one.carries([], now):
        now += 60
    loads = one.loads(now)
    assert len(loads) < 8
    newcomer = Member("newcomer")
    for load in reversed(loads):
        newcomer.ledger.take(load.raw, now)
    assert newcomer.reads("largest", now) == largest
    assert sum(entry.bucket == "values" for entry in newcomer.ledger.read(now)) == 201


def test_a_round_publishes_a_bounded_number_of_entries(members: list[Member]) -> None:
    one, *_ = members
    write([one], {f"k{n}": "x" * 9000 for n in range(100)})
    changed = [one.carries([], LATE + 60 * n) for n in range(8)]
    assert max(changed) <= republisher.MAX_LOADS
    assert len(one.loads(LATE + 500)) == 100
    assert changed[-1] == 0


def test_an_entry_that_only_seems_to_carry_an_original_does_not_count(members: list[Member]) -> None:
    one, liar, *_ = members
    write([one], {"site": "north"})
    (original,) = one.ledger.archive
    false = [original.body + bytes(64)]
    key, peer = f"0/{liar.identity.peer_id}", liar.identity.peer_id
    lie = sign_entry(Entry("carried", key, pack(false), peer, stamp(LATE)), liar.identity, NETWORK)
    one.ledger.take(lie.raw, LATE)
    assert one.carries([liar], LATE) == 1


@pytest.mark.parametrize("cargo", [None, 5, "text", {"a": 1}, [1, None], b"half", [b""]])
@pytest.mark.parametrize("name", ["0", "x.1", "00.2", ""])
def test_whatever_a_member_carries_nobody_fails(cargo: object, name: str, members: list[Member]) -> None:
    one, liar, *_ = members
    entry = Entry("carried", f"{name}/{liar.identity.peer_id}", pack(cargo), liar.identity.peer_id, stamp(NOW))
    one.ledger.take(sign_entry(entry, liar.identity, NETWORK).raw, NOW)
    assert one.carries([liar], NOW) == 0
