"""At the ledger's limits, nodes can still write their own entries, new machines can join, and deletions free room."""

import tracemalloc

import pytest

from kairos_core.crypto.identity import Identity
from kairos_core.errors import ProtocolError
from kairos_core.gossip.stream_sync import answer, offer
from kairos_core.gossip.wire import Want
from kairos_core.ledger import quota
from kairos_core.ledger.entry import LEASE, MAX_VALUE, TOMBSTONE, Entry, pack, sign_entry
from kairos_core.ledger.hybrid_clock import stamp
from kairos_core.ledger.ledger import Ledger, draft

NETWORK = b"n" * 16
NOW = 1_800_000_000.0
ALICE, BOB = Identity(b"a" * 32), Identity(b"b" * 32)
LARGE = bytes(MAX_VALUE - 3)


def value(who: Identity, key: str, content: object, now: float = NOW, bucket: str = "values") -> bytes:
    """Sign a value like a member that ignores all limits."""
    flags = 0 if content is not None else TOMBSTONE
    body = pack(content) if content is not None else b""
    return sign_entry(Entry(bucket, key, body, who.peer_id, stamp(now), flags), who, NETWORK).raw


def take(ledger: Ledger, raw: bytes, now: float = NOW, *, is_ours: bool = False) -> bool:
    """Offer an entry to a ledger; return True if it was accepted."""
    try:
        return ledger.take(raw, now, is_ours=is_ours) is not None
    except ProtocolError as error:
        assert error.drop == "ledger_full"
        return False


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the ledger sixteen times smaller, to save signing time. The tests do not depend on its size."""
    for name in ("MAX_BYTES", "RESERVED_BYTES", "AUTHOR_BYTES", "LEFT_BYTES"):
        monkeypatch.setattr(quota, name, getattr(quota, name) // 16)


def filled(part: float = 1.0) -> Ledger:
    """Return a ledger that several members have filled with large values."""
    ledger, count = Ledger(NETWORK), 0
    while ledger.quota.size + MAX_VALUE + 200 < quota.MAX_BYTES * part:
        who = Identity(str(count % 8).encode().ljust(32))
        assert take(ledger, value(who, f"large {count}", LARGE))
        count += 1
    return ledger


def write(ledger: Ledger, bucket: str, key: str, content: object, now: float = NOW) -> Entry:
    """Write an entry as Alice's node."""
    return ledger.write(ALICE, draft(ALICE.peer_id, bucket, key, content), now).entry


def test_a_node_that_has_reached_its_ledger_size_limit_can_still_vote() -> None:
    mine, theirs = Ledger(NETWORK), Ledger(NETWORK)
    for number in range(quota.MAX_PER_AUTHOR):
        raw = value(ALICE, f"key {number}", number)
        assert take(mine, raw)
        assert take(theirs, raw)
    assert not take(theirs, value(ALICE, "one more", 1))
    for bucket in ("peers", "registers", "reports", "decisions"):
        said = write(mine, bucket, f"kairos/1/{ALICE.peer_id}", [b"rank", None])
        assert take(theirs, said.raw)


def test_a_full_ledger_accepts_new_machines_and_uses_bounded_memory() -> None:
    tracemalloc.start()
    try:
        ledger = filled()
        assert not take(ledger, value(ALICE, "one more", LARGE))
        for number in range(100):
            machine = Identity(f"machine {number}".encode().ljust(32))
            for bucket in ("peers", "reports", "vpn"):
                assert take(ledger, value(machine, str(machine.peer_id), {"name": "x" * 300}, bucket=bucket))
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held < 2 * (quota.MAX_BYTES + quota.RESERVED_BYTES), "each value is there twice: alone, and as it was signed"


@pytest.mark.usefixtures("small")
def test_one_author_cannot_fill_the_ledger() -> None:
    ledger = Ledger(NETWORK)
    taken = sum(take(ledger, value(ALICE, f"mine {number}", LARGE)) for number in range(120))
    assert taken * MAX_VALUE <= quota.MAX_BYTES // 2
    assert all(take(ledger, value(BOB, f"his {number}", LARGE)) for number in range(38))


@pytest.mark.usefixtures("small")
def test_a_forged_deletion_that_carries_data_counts_against_the_size_limit() -> None:
    ledger = Ledger(NETWORK)
    for number in range(120):
        forged = Entry("values", f"key {number}", pack(LARGE), ALICE.peer_id, stamp(NOW), TOMBSTONE)
        take(ledger, sign_entry(forged, ALICE, NETWORK).raw)
    assert ledger.quota.size <= quota.MAX_BYTES // 2


@pytest.mark.usefixtures("small")
def test_a_node_refuses_new_values_before_the_ledger_is_full() -> None:
    ledger = filled(0.64)
    with pytest.raises(ValueError, match=r"the whole ledger: 1\.3 of 1\.2 MiB.*kairos ledger delete values KEY"):
        write(ledger, "values", "mine", 1)
    assert take(ledger, value(BOB, "his", LARGE)), "another node may set more, and all go on to agree with it"
    write(ledger, "roles", str(BOB.peer_id), {"role": "worker"})
    for number in range(8):
        write(ledger, "values", f"large {number}", None)
    write(ledger, "values", "mine", 1)


def test_deleting_a_value_frees_room_for_a_new_key_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quota, "MAX_PER_AUTHOR", 30)
    monkeypatch.setattr(quota, "LEFT_PER_AUTHOR", 10)
    mine, theirs = Ledger(NETWORK), Ledger(NETWORK)
    for number in range(20):
        assert take(theirs, write(mine, "values", f"key {number}", number).raw)
    with pytest.raises(ValueError, match="values that this machine has set: 20 of 20"):
        write(mine, "values", "more", 1)
    assert take(theirs, write(mine, "values", "key 0", "again").raw)
    for number in range(20, 60):
        assert take(theirs, write(mine, "values", f"key {number - 20}", None).raw)
        assert take(theirs, write(mine, "values", f"key {number}", number).raw)
    assert mine.digest == theirs.digest


def test_creating_and_deleting_too_many_keys_in_a_day_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quota, "MAX_WITH_TOMBSTONES", 40)
    ledger = Ledger(NETWORK)
    for number in range(40):
        write(ledger, "values", f"key {number}", 1)
        write(ledger, "values", f"key {number}", None)
    with pytest.raises(ValueError, match="set or deleted today: 40 of 40"):
        write(ledger, "values", "more", 1)
    ledger.expire(NOW + LEASE + 1)
    write(ledger, "values", "more", 1, NOW + LEASE + 1)


@pytest.mark.usefixtures("small")
def test_full_ledgers_have_equal_checksums_even_if_they_rejected_different_entries() -> None:
    raws = [value(ALICE, f"key {number}", LARGE) for number in range(80)]
    one, other = Ledger(NETWORK), Ledger(NETWORK)
    for ledger, order in ((one, raws), (other, raws[::-1])):
        assert sum(take(ledger, raw) for raw in order) == 80 - ledger.declined < 80
    assert one.digest == other.digest, "they have nothing to say to each other"
    assert set(answer(one, offer(other))) == {Want(b"")}
    deletions = [value(ALICE, f"key {number}", None, NOW + 1) for number in range(10, 50)]
    for ledger in (one, other):
        for raw in deletions:
            take(ledger, raw, NOW + 1)
        ledger.expire(NOW + 2)
        assert ledger.declined == 0
    assert one.digest != other.digest
    for ledger, peer in ((one, other), (other, one)):
        for entry in [entry for short_id in peer.short_ids() if (entry := peer.find(short_id))]:
            take(ledger, entry.raw, NOW + 2)
    assert one.digest == other.digest
    assert {len(list(ledger.read(NOW + 2))) for ledger in (one, other)} == {40}


@pytest.mark.usefixtures("small")
def test_an_entry_rejected_for_lack_of_space_is_forgotten_after_its_expiry() -> None:
    ledger = Ledger(NETWORK)
    for number in range(80):
        take(ledger, value(ALICE, f"key {number}", LARGE))
    assert ledger.declined > 0
    ledger.expire(NOW + LEASE + 1)
    assert (ledger.declined, ledger.digest) == (0, Ledger(NETWORK).digest)


@pytest.mark.usefixtures("small")
def test_an_update_too_large_for_a_full_ledger_still_removes_the_old_version() -> None:
    ledger = filled()
    take(ledger, value(BOB, "small", 1))
    assert not take(ledger, value(BOB, "small", LARGE, NOW + 1), NOW + 1)
    assert ledger.held("values", "small") is None
    assert ledger.get("values", "small", NOW + 1).content == 1, "readers still see what was set before"
    with pytest.raises(ProtocolError, match="stale"):
        ledger.take(value(BOB, "small", 1), NOW + 1)


@pytest.mark.usefixtures("small")
def test_a_saved_ledger_that_exceeds_the_size_limits_is_fully_loaded_and_renewed() -> None:
    ledger = Ledger(NETWORK)
    for number in range(120):
        assert take(ledger, value(ALICE, f"key {number}", LARGE), is_ours=True)
    later = NOW + LEASE / 2
    for entry in ledger.renewals(ALICE.peer_id, later):
        ledger.write(ALICE, entry, later)
    assert ledger.renewals(ALICE.peer_id, later) == []


def test_a_node_back_online_renews_only_as_many_values_as_its_limit_allows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ledger = Ledger(NETWORK)
    for number in range(30):
        take(ledger, value(ALICE, f"key {number}", number))
    later = NOW + 3 * LEASE
    ledger.expire(later)
    monkeypatch.setattr(quota, "MAX_PER_AUTHOR", 20)
    monkeypatch.setattr(quota, "LEFT_PER_AUTHOR", 5)
    for entry in ledger.renewals(ALICE.peer_id, later)[:20]:
        ledger.write(ALICE, entry, later)
    assert ledger.renewals(ALICE.peer_id, later) == [], "other nodes republish the rest"
    assert len(list(ledger.read(later))) == 30
