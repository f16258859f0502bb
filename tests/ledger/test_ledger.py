from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core.crypto.identity import Identity
from kairos_core.errors import ProtocolError
from kairos_core.ledger.entry import LEASE, Entry, pack, sign_entry
from kairos_core.ledger.hybrid_clock import HybridClock, stamp
from kairos_core.ledger.ledger import Ledger, draft

NETWORK = b"n" * 16
NOW = 1_800_000_000.0
ALICE, BOB = Identity(b"a" * 32), Identity(b"b" * 32)


def own(value: object, who: Identity = ALICE) -> Entry:
    return draft(who.peer_id, "peers", str(who.peer_id), value)


def test_a_written_entry_is_accepted_and_read_by_a_peer() -> None:
    mine, theirs = Ledger(NETWORK), Ledger(NETWORK)
    change = mine.write(ALICE, own({"name": "a"}), NOW)
    assert theirs.take(change.entry.raw, NOW) is not None
    assert theirs.get("peers", str(ALICE.peer_id), NOW).content == {"name": "a"}
    assert theirs.take(change.entry.raw, NOW) is None, "a known entry is neither a change nor an error"


def test_an_entry_written_in_another_nodes_name_is_rejected() -> None:
    forged = sign_entry(Entry("peers", str(ALICE.peer_id), pack(1), BOB.peer_id, stamp(NOW)), BOB, NETWORK)
    with pytest.raises(ProtocolError, match="forged_author"):
        Ledger(NETWORK).take(forged.raw, NOW)
    stolen = Entry("peers", str(ALICE.peer_id), pack(1), ALICE.peer_id, stamp(NOW))
    with pytest.raises(ProtocolError, match="bad_signature"):
        Ledger(NETWORK).take(stolen.body + BOB.sign(b"kairos entry 1" + NETWORK + stolen.body), NOW)


def test_an_older_version_of_a_ledger_entry_is_treated_as_stale() -> None:
    mine, theirs = Ledger(NETWORK), Ledger(NETWORK)
    old = mine.write(ALICE, own(1), NOW).entry
    new = mine.write(ALICE, own(2), NOW).entry
    theirs.take(new.raw, NOW)
    with pytest.raises(ProtocolError, match="stale"):
        theirs.take(old.raw, NOW)


def test_an_expired_entry_is_removed_and_rejected() -> None:
    ledger = Ledger(NETWORK)
    entry = ledger.write(ALICE, own(1), NOW).entry
    assert ledger.get("peers", str(ALICE.peer_id), NOW + LEASE + 1) is None
    assert [gone.id for gone in ledger.expire(NOW + LEASE + 1)] == [entry.id]
    assert ledger.digest == Ledger(NETWORK).digest
    with pytest.raises(ProtocolError, match="expired"):
        ledger.take(entry.raw, NOW + LEASE + 1)


def test_a_deleted_entry_is_not_restored_by_an_old_copy() -> None:
    mine, theirs = Ledger(NETWORK), Ledger(NETWORK)
    old = mine.write(ALICE, own(1), NOW).entry
    theirs.take(mine.write(ALICE, own(None), NOW + 1).entry.raw, NOW + 1)
    with pytest.raises(ProtocolError, match="stale"):
        theirs.take(old.raw, NOW + 2)
    assert list(theirs.read(NOW + 2)) == []


def test_an_entry_from_the_far_future_is_rejected_without_moving_the_clock() -> None:
    ahead, ledger = Ledger(NETWORK), Ledger(NETWORK)
    entry = ahead.write(ALICE, own("future"), NOW + 3600).entry
    with pytest.raises(ProtocolError, match="ahead"):
        ledger.take(entry.raw, NOW)
    assert ledger.write(BOB, own("now", BOB), NOW).entry.signed_at < NOW + 1


def test_after_the_clock_is_set_back_entries_are_hidden_until_renewed() -> None:
    ledger, peer = Ledger(NETWORK), Ledger(NETWORK)
    early = ledger.write(ALICE, own("written"), NOW + 86_400).entry
    assert ledger.get("peers", str(ALICE.peer_id), NOW) is None
    assert ledger.renewals(ALICE.peer_id, NOW) == [early]
    again = ledger.write(ALICE, early, NOW).entry
    assert again.signed_at < NOW + 1
    assert ledger.get("peers", str(ALICE.peer_id), NOW).content == "written"
    assert peer.take(again.raw, NOW) is not None


def test_saved_entries_are_kept_when_their_timestamps_are_in_the_future() -> None:
    saved = Ledger(NETWORK).write(ALICE, own("saved"), NOW).entry
    ledger = Ledger(NETWORK)
    assert ledger.take(saved.raw, NOW - 86_400, is_ours=True) is not None
    assert ledger.get("peers", str(ALICE.peer_id), NOW - 86_400) is None
    assert ledger.get("peers", str(ALICE.peer_id), NOW).content == "saved"


def nested(levels: int) -> object:
    value: object = "core"
    for _ in range(levels):
        value = [value]
    return value


def test_the_ledger_rejects_values_that_are_nested_too_deeply() -> None:
    with pytest.raises(ValueError, match="nested over 32 levels"):
        draft(ALICE.peer_id, "values", "deep", nested(500))
    with pytest.raises(ValueError, match="over 64 bits"):
        draft(ALICE.peer_id, "values", "big", 1 << 64)
    hostile = sign_entry(Entry("values", "deep", b"\x91" * 900 + b"\x01", ALICE.peer_id, stamp(NOW)), ALICE, NETWORK)
    ledger = Ledger(NETWORK)
    ledger.take(hostile.raw, NOW)
    assert ledger.get("values", "deep", NOW).content is None
    ledger.write(ALICE, draft(ALICE.peer_id, "values", "flat", nested(31)), NOW)
    assert ledger.get("values", "flat", NOW).content == nested(31)


def test_an_entry_is_due_for_renewal_after_a_quarter_of_its_lifetime() -> None:
    ledger = Ledger(NETWORK)
    entry = ledger.write(ALICE, own(1), NOW).entry
    assert ledger.renewals(ALICE.peer_id, NOW + LEASE / 4 - 1) == []
    assert ledger.renewals(ALICE.peer_id, NOW + LEASE / 4 + 1) == [entry]
    renewed = ledger.write(ALICE, own(1), NOW + LEASE / 4 + 1).entry
    assert renewed.expires_at > entry.expires_at


def test_a_node_renews_the_role_that_an_administrator_has_set_for_it() -> None:
    ledger = Ledger(NETWORK)
    set_for_alice = ledger.write(BOB, draft(BOB.peer_id, "roles", str(ALICE.peer_id), {"role": "worker"}), NOW).entry
    later = NOW + LEASE / 4 + 1
    assert ledger.renewals(ALICE.peer_id, later) == [set_for_alice]
    ledger.write(ALICE, replace(set_for_alice, author=ALICE.peer_id), later)
    assert ledger.get("roles", str(ALICE.peer_id), NOW + LEASE + 1).content == {"role": "worker"}


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 3), st.integers(0, 5)), max_size=20), st.randoms())
def test_ledgers_converge_regardless_of_the_order_in_which_entries_arrive(
    writes: list[tuple[bool, int, int]], random: object
) -> None:
    source = {True: Ledger(NETWORK), False: Ledger(NETWORK)}
    made = []
    for is_alice, key, value in writes:
        who = ALICE if is_alice else BOB
        made.append(source[is_alice].write(who, draft(who.peer_id, "values", f"k{key}", value or None), NOW).entry.raw)
    digests = set()
    for _ in range(3):
        random.shuffle(made)
        ledger = Ledger(NETWORK)
        for raw in made:
            try:
                ledger.take(raw, NOW)
            except ProtocolError as error:
                assert error.drop == "stale"
        digests.add((ledger.digest, len(ledger)))
    assert len(digests) == 1


def test_the_hybrid_clock_never_goes_back() -> None:
    clock = HybridClock()
    first = clock.tick(NOW)
    assert clock.tick(NOW - 100) > first
    clock.observe(stamp(NOW + 500), NOW)
    assert clock.tick(NOW) > stamp(NOW + 500)
