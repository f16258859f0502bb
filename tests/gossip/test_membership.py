from collections.abc import Iterable
from itertools import count
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core.errors import ProtocolError
from kairos_core.gossip.membership import MAX_LEAP, Membership, MemberState
from kairos_core.gossip.membership_updates import MAX_PIGGYBACKED, UpdateQueue
from kairos_core.gossip.wire import Life, MembershipUpdate
from kairos_core.model import Address, PeerId

NOW = 1000.0
US = b"\x50" * 8


def table(*tags: int) -> tuple[Membership, list[MemberState]]:
    membership = Membership(US)
    members = []
    for tag in tags:
        member, is_new = membership.add(PeerId(bytes([tag]) * 32), bytes([tag]) * 8, [Address(f"10.0.0.{tag}", 7373)])
        assert is_new
        membership.saw(member, 0.0, incarnation=5)
        members.append(member)
    return membership, members


def test_membership_updates_are_ranked_by_incarnation_number_and_then_by_severity() -> None:
    membership, (member,) = table(1)
    assert membership.believe(member, MembershipUpdate(Life.SUSPECT, 5, member.tag), NOW)
    assert not membership.believe(member, MembershipUpdate(Life.ALIVE, 5, member.tag), NOW), (
        "no refutation: the same incarnation"
    )
    assert membership.believe(member, MembershipUpdate(Life.ALIVE, 6, member.tag), NOW)
    assert not membership.believe(member, MembershipUpdate(Life.SUSPECT, 5, member.tag), NOW), "an outdated update"
    assert member.life is Life.ALIVE
    assert membership.believe(member, MembershipUpdate(Life.DEAD, 6, member.tag), NOW)
    assert not member.alive
    assert not membership.believe(member, MembershipUpdate(Life.SUSPECT, 6, member.tag), NOW)
    assert membership.believe(member, MembershipUpdate(Life.ALIVE, 7, member.tag), NOW)
    assert member.alive


def test_a_peer_that_has_just_answered_is_suspected_instead_of_declared_dead() -> None:
    membership, (member,) = table(1)
    membership.saw(member, NOW - 0.5)
    membership.believe(member, MembershipUpdate(Life.DEAD, 5, member.tag), NOW)
    assert member.life is Life.SUSPECT, "it is asked again, by ourselves"


def test_a_forged_update_cannot_exhaust_a_peers_incarnation_numbers() -> None:
    membership, (member,) = table(1)
    with pytest.raises(ProtocolError, match="bad_news"):
        membership.believe(member, MembershipUpdate(Life.DEAD, 5 + MAX_LEAP + 1, member.tag), NOW)
    assert member.alive


def test_a_peer_from_the_ledger_is_alive_only_after_it_has_answered() -> None:
    membership = Membership(US)
    member, _ = membership.add(PeerId(b"p" * 32), b"t" * 8, [])
    membership.believe(member, MembershipUpdate(Life.ALIVE, 9, member.tag), NOW)
    assert not member.alive
    membership.saw(member, NOW, incarnation=9)
    assert [m.peer for m in membership.alive()] == [member.peer]


def test_live_peers_form_a_ring_sorted_by_their_short_ids() -> None:
    membership, (one, two, three) = table(0x10, 0x60, 0x90)
    assert membership.neighbours() == (one, two)
    membership.become(two, Life.DEAD)
    assert membership.neighbours() == (one, three)
    membership.forget(one.peer)
    assert membership.neighbours() == (three, three)
    membership.forget(three.peer)
    assert membership.neighbours() == (None, None)
    assert membership.size == 1


PEERS = [PeerId(bytes([number]) * 32) for number in range(1, 40)]
TAGS = [Random(number).randbytes(8) for number in range(1, 40)]


def seeing(us: bytes, alive: Iterable[int]) -> Membership:
    membership = Membership(us)
    for number, tag in enumerate(TAGS):
        if tag != us:
            member, _ = membership.add(PEERS[number], tag, [])
            if number in alive:
                membership.become(member, Life.ALIVE)
    return membership


@given(st.sets(st.integers(2, 38)), st.integers(2, 38), st.integers(0, (1 << 32) - 1))
def test_two_membership_checksums_identify_the_one_peer_they_disagree_about(
    alive: set[int], odd: int, nonce: int
) -> None:
    one, other = seeing(TAGS[0], alive | {0, 1}), seeing(TAGS[1], (alive | {0, 1}) ^ {odd})
    assert one.odd_one(nonce, seeing(TAGS[1], alive | {0, 1}).census(nonce)) is None, "they see the same"
    for each, census in ((one, other.census(nonce)), (other, one.census(nonce))):
        found = each.odd_one(nonce, census)
        assert found in (None, each.by_tag(TAGS[odd]))
        assert found is not None or nonce % 8, "a census of the whole misses nobody"


@given(st.sets(st.integers(2, 38)), st.sets(st.integers(2, 38)), st.integers(0, 1 << 32))
def test_repeated_checksum_comparisons_find_all_differences_between_two_member_lists(
    ours: set[int], theirs: set[int], seed: int
) -> None:
    one, other = seeing(TAGS[0], ours | {1}), seeing(TAGS[1], theirs | {0})
    random = Random(seed)
    for pings in count(1):
        if not ours ^ theirs:
            break
        assert pings < 2_000, "a ping in six or better finds one"
        nonce = random.getrandbits(32)
        found = one.odd_one(nonce, other.census(nonce))
        if found is not None:
            assert TAGS.index(found.tag) in ours ^ theirs
            ours ^= {TAGS.index(found.tag)}
            one.become(found, Life.DEAD if found.alive else Life.ALIVE)


def test_the_suspicion_timeout_grows_with_the_network_size() -> None:
    small, _ = table(1)
    large, _ = table(*range(1, 0x50), *range(0x51, 0xFF))
    assert small.suspicion == 1.5
    assert 2.5 < large.suspicion < 3.0


def test_each_membership_update_is_attached_to_a_limited_number_of_datagrams() -> None:
    queue = UpdateQueue()
    queue.add(MembershipUpdate(Life.SUSPECT, 1, b"a" * 8), members=50, now=NOW)
    queue.add(MembershipUpdate(Life.DEAD, 1, b"a" * 8), members=50, now=NOW)
    carried = [queue.to_carry() for _ in range(20)]
    assert [items[0].life for items in carried if items] == [Life.DEAD] * 6
    assert list(queue.to_push(NOW)) == [], "gathered for a moment"
    assert list(queue.to_push(NOW + 1)) == [(MembershipUpdate(Life.DEAD, 1, b"a" * 8),)]
    assert list(queue.to_push(NOW + 2)) == []


def test_a_suspected_peer_is_told_of_the_suspicion_before_other_updates() -> None:
    queue = UpdateQueue()
    for n in range(100):
        queue.add(MembershipUpdate(Life.DEAD, 1, bytes([n]) * 8), members=200, now=NOW)
    first = MembershipUpdate(Life.SUSPECT, 1, b"z" * 8)
    items = queue.to_carry(first)
    assert items[0] == first
    assert len(items) == MAX_PIGGYBACKED
    assert [len(batch) for batch in queue.to_push(NOW + 1)] == [64, 36]


def test_a_peer_that_gets_a_new_address_every_night_is_tried_at_the_latest_one() -> None:
    _, (member,) = table(1)
    lan = Address("10.0.0.1", 7373)
    for night in range(1, 20):
        member.use_published([lan, Address(f"203.0.113.{night}", 7373)])
    assert member.candidates == [lan, Address("203.0.113.19", 7373)]


def test_an_address_that_works_is_kept_although_the_peer_has_withdrawn_it() -> None:
    _, (member,) = table(1)
    old, new = Address("203.0.113.1", 7373), Address("203.0.113.2", 7373)
    member.use_published([old])
    member.prefer(old, NOW)
    member.use_published([new])
    assert member.candidates[:2] == [old, new]
