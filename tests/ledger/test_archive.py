"""Persistent entries outlive their lease, and neither a returning node nor a republisher restores a replaced one."""

from base64 import b85decode
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core.crypto.identity import Identity
from kairos_core.errors import ProtocolError
from kairos_core.ledger import archive
from kairos_core.ledger.entry import LEASE, MAX_VALUE, Entry, pack, sign_entry
from kairos_core.ledger.hybrid_clock import stamp
from kairos_core.ledger.ledger import Ledger, draft

NETWORK = b"n" * 16
NOW = 1_800_000_000.0
LATER = NOW + 100 * LEASE
ALICE, BOB, CAROL = Identity(b"a" * 32), Identity(b"b" * 32), Identity(b"c" * 32)
SITE = ("values", "site")

SAVED_BEFORE = [
    # values
    b"nE|GDVQh6}bEI==bY;W_rEYI>bZEpNuLh&zDHjyv^H#x}n-$F&QS5GJVybt(2ULG3lY=xJ&jF(tTu=Z2007Pa0a1VeW{c^B)uph%"
    b"Fa=s7Qs&<|N(Iq5f_hi)bgOV#h!7F^O<lEGVPS@ga)t%fh1@!3!2MMB(n-El`5-osQmAwe",
    # values
    b"nE|GDVQh6}bEIc)Ze_#(#2~K*qvI(T6y)<(!JL~F%^6YbZf0VtcfJQye<+iKG#$?YqZnLJ00063&Hw>XfB>shP|5X5IwEN3`S$8_"
    b"pheAK_(8YHuD5W-@0;NG%p)<qlmvV;?a2<gsaotXb0|o;U>+lPD)>+*1l$Z@hz<",
    # roles
    b"nE|D8Z)|0A*)%aSL^DfoZ&yuXVo+8`b6QzwGec-mYIS8dF)~g_NJmb2Vp39AcW!l4aAkT~YDZ#2L{r2KfuwS8Y-Of*Z*ps8a>O97"
    b"2BYIC7Zl|4R>7Q`70nq@>~3aas&~EzRDURwgESq_0izgPPyhe}0L}mbQGfv9{0b>OCkQwqmF?c>_XOM4v(j9SYP`dI_+lb};>(fF"
    b"JSUXH!c%3R*QC^%gPKa+x0w1Vo`Y>$uF%O$c=!S",
    # generations
    b"nE|V3Wo~71VRUJ4Zgbf?Yhh_}Z*wm(GDI^=Z*NykVq#EMM{`<PXfs1-QEGK%H!(6!NJvLcd16vhSa)u9Q*dQ^S!zdOLqt==2$IAE"
    b"00002z{DW02BYIC7Zl|4R>7Q`70nq@>~3aas&~EzRDURwgESq_0izgPPyhe~0L}mbQGfvTte&r4IibR_9_NMx=1enbOW6~TR*El>"
    b"+ypJ_58xwKbx+|MdwcSG8aIMeLw?fEBwbM;y68iD%8>GHuIUT",
    # reports
    b"nE|JAWpHnDbaUA>F)~CmOK)#iO=4nDR!4JMS!gpuXi;i)Wj8T0PDn^cPI+QdQdoCxbyIL<dRb~mVnakz#0`O^aA;w3Wu<auVPtv4"
    b"Ag>0a<0%&u<nva+oSPNR8By$RW@4&$z6Vr)D3gOU9nS%y7+g>Q00jWf00B{e0GtaNBJ!JaUSVoCyUA*kJ^F)BqC`c=)SiJ`-~1g2"
    b"up2Tz?a}mG7kH{)cJpoxWdk0?&iv?5Uc@V(iQda22L",
]
"""Saved by a version without an archive (base 85): a value, a deletion, a role, a generation and a report."""


def wrote(ledger: Ledger, value: object, now: float, who: Identity = ALICE, place: tuple[str, str] = SITE) -> Entry:
    return ledger.write(who, draft(who.peer_id, *place, value), now).entry


def republish(originals: list[bytes], now: float, name: str = "0", who: Identity = CAROL) -> bytes:
    return sign_entry(
        Entry("carried", f"{name}/{who.peer_id}", pack(originals), who.peer_id, stamp(now)), who, NETWORK
    ).raw


def reads(ledger: Ledger, now: float, place: tuple[str, str] = SITE) -> object:
    entry = ledger.get(*place, now)
    return entry.content if entry else None


def test_expired_user_values_are_archived_but_expired_membership_entries_are_not() -> None:
    ledger = Ledger(NETWORK)
    wrote(ledger, "north", NOW)
    transient = wrote(ledger, {"name": "a"}, NOW, place=("peers", str(ALICE.peer_id)))
    assert ledger.expire(LATER) == [transient]
    assert [entry.content for entry in ledger.read(LATER)] == ["north"]
    assert ledger.digest == Ledger(NETWORK).digest, "peers compare what is within its lease"


@pytest.mark.parametrize("place", [SITE, ("roles", str(BOB.peer_id)), ("vpn-peers", str(ALICE.peer_id))])
def test_expired_persistent_entries_are_loaded_from_disk(place: tuple[str, str]) -> None:
    before, after = Ledger(NETWORK), Ledger(NETWORK)
    wrote(before, {"role": "worker"}, NOW, place=place)
    before.expire(LATER)
    for entry in before.standing():
        after.take(entry.raw, LATER, is_ours=True)
    assert reads(after, LATER, place) == {"role": "worker"}


def test_entries_saved_by_a_release_that_had_no_archive_are_loaded() -> None:
    ledger = Ledger(NETWORK)
    for saved in SAVED_BEFORE[:-1]:
        ledger.take(b85decode(saved), LATER, is_ours=True)
    with pytest.raises(ProtocolError, match="expired"):
        ledger.take(b85decode(SAVED_BEFORE[-1]), LATER, is_ours=True)
    assert {entry.bucket: entry.content for entry in ledger.read(LATER)} == {
        "values": "north",
        "roles": {"role": "worker"},
        "generations": [b"\0\0\0\2", None],
    }
    assert ledger.archive.get("values", "gone").is_deleted


def test_an_expired_entry_from_a_peer_is_rejected() -> None:
    with pytest.raises(ProtocolError, match="expired"):
        Ledger(NETWORK).take(wrote(Ledger(NETWORK), "north", NOW).raw, LATER)


def test_a_republished_entry_is_visible_like_the_original() -> None:
    ledger, seen = Ledger(NETWORK), []
    ledger.changed = lambda change: seen.append(change.entry.bucket)
    ledger.take(republish([wrote(Ledger(NETWORK), "north", NOW).raw], LATER), LATER)
    assert reads(ledger, LATER) == "north"
    assert seen == ["carried", "values"]


def test_republishing_cannot_restore_a_replaced_or_deleted_value() -> None:
    ledger = Ledger(NETWORK)
    old, new, deletion = (wrote(ledger, value, NOW + n) for n, value in enumerate(("north", "south", None)))
    ledger.expire(LATER)
    ledger.take(republish([old.raw, new.raw], LATER), LATER)
    assert reads(ledger, LATER) is None
    newcomer = Ledger(NETWORK)
    newcomer.take(republish([new.raw], LATER), LATER)
    assert reads(newcomer, LATER) == "south"
    newcomer.take(republish([deletion.raw], LATER, "1"), LATER)
    assert reads(newcomer, LATER) is None


def false_originals() -> dict[str, bytes]:
    true = wrote(Ledger(NETWORK), "north", NOW)
    changed = replace(true, value=pack("south"))
    foreign = sign_entry(Entry("vpn-peers", str(BOB.peer_id), pack(1), ALICE.peer_id, stamp(NOW)), ALICE, NETWORK)
    return {
        "changed": changed.body + true.signature,
        "signed by the republisher": changed.body + CAROL.sign(b"kairos entry 1" + NETWORK + changed.body),
        "of another network": wrote(Ledger(b"m" * 16), "north", NOW).raw,
        "under another's key": foreign.raw,
        "not persistent": wrote(Ledger(NETWORK), 1, NOW, place=("reports", str(ALICE.peer_id))).raw,
        "no entry": b"nothing",
        "without a rank": sign_entry(
            Entry("generations", f"net/{ALICE.peer_id}", pack(5), ALICE.peer_id, stamp(NOW)), ALICE, NETWORK
        ).raw,
    }


@pytest.mark.parametrize("kind", list(false_originals()))
def test_a_node_cannot_forge_entries_by_republishing_them(kind: str) -> None:
    ledger = Ledger(NETWORK)
    honest = wrote(Ledger(NETWORK), 1, NOW, place=("values", "after it"))
    ledger.take(republish([false_originals()[kind], honest.raw], LATER), LATER)
    assert [entry.bucket for entry in ledger.read(LATER)] == ["carried"]
    assert ledger.drops == {"bad_cargo": 1}


def test_renewing_a_value_does_not_undo_a_deletion_in_another_partition() -> None:
    one, other = Ledger(NETWORK), Ledger(NETWORK)
    other.take(wrote(one, "north", NOW).raw, NOW)
    deletion = wrote(other, None, NOW + 3600, BOB)
    (due,) = one.renewals(ALICE.peer_id, NOW + 7 * 3600)
    again = one.write(ALICE, due, NOW + 7 * 3600).entry
    other.take(again.raw, NOW + 7 * 3600)
    with pytest.raises(ProtocolError, match="stale"):
        one.take(deletion.raw, NOW + 7 * 3600)
    assert reads(one, NOW + 7 * 3600) is reads(other, NOW + 7 * 3600) is None
    assert one.digest == other.digest, "versions that go by the stamp alone agree with us"
    (restored,) = other.renewals(BOB.peer_id, NOW + 7 * 3600)
    assert restored.is_deleted, "and hear again of the deletion"


def test_a_new_write_wins_over_an_old_value_that_was_just_renewed() -> None:
    ledger = Ledger(NETWORK)
    old = wrote(ledger, "north", NOW)
    ledger.write(ALICE, replace(old, epoch=old.epoch), NOW + 30_000)
    wrote(ledger, "south", NOW + 30_000, BOB)
    assert reads(ledger, NOW + 30_000) == "south"


def test_starting_with_a_wrong_clock_does_not_change_the_write_times_of_values() -> None:
    source, board = Ledger(NETWORK), Ledger(NETWORK)
    old, new = wrote(source, "north", LATER), wrote(source, "south", LATER + 10)
    for entry in (new, old):
        board.take(entry.raw, NOW, is_ours=True)
    assert board.archive.get(*SITE).id == new.id, "of two that are ahead of our clock the later stands"
    (due,) = board.renewals(ALICE.peer_id, NOW)
    board.write(ALICE, due, NOW)
    assert reads(board, NOW) == "south"
    (due,) = board.renewals(ALICE.peer_id, LATER + LEASE)
    board.write(ALICE, due, LATER + LEASE)
    board.take(republish([old.raw], LATER + LEASE), LATER + LEASE)
    assert reads(board, LATER + LEASE) == "south"


def test_the_archive_keeps_a_guests_expired_lease_and_remembers_its_deletion() -> None:
    ledger, place = Ledger(NETWORK), ("leases", f"10.1.0.9/{ALICE.peer_id}")
    own = wrote(ledger, {"renewals": 0}, NOW, place=("leases", f"10.1.0.8/{ALICE.peer_id}"))
    held = wrote(ledger, {"renewals": 0, "guest": "phone"}, NOW, place=place)
    assert ledger.expire(LATER) == [own]
    assert reads(ledger, LATER, place) == held.content
    released = wrote(ledger, None, LATER, place=place)
    ledger.expire(2 * LATER)
    again = Ledger(NETWORK)
    again.take(released.raw, 2 * LATER, is_ours=True)
    again.take(republish([held.raw], 2 * LATER), 2 * LATER)
    assert reads(again, 2 * LATER, place) is None


def test_a_full_archive_evicts_old_deletions_first_and_then_the_newest_values(monkeypatch: pytest.MonkeyPatch) -> None:
    ledger = Ledger(NETWORK)
    for n in range(4):
        wrote(ledger, n, NOW + n, place=("values", f"value {n}"))
        wrote(ledger, n, NOW + n, place=("values", f"gone {n}"))
        wrote(ledger, None, NOW + n + 10, place=("values", f"gone {n}"))
    wrote(ledger, {"role": "worker"}, NOW + 20, place=("roles", str(BOB.peer_id)))
    monkeypatch.setattr(archive, "MAX_KEPT", 7)
    assert sorted(entry.key for entry in ledger.expire(LATER)) == ["gone 0", "gone 1"]
    monkeypatch.setattr(archive, "MAX_KEPT", 3)
    assert sorted(entry.key for entry in ledger.expire(LATER)) == ["gone 2", "gone 3", "value 2", "value 3"]
    with pytest.raises(ValueError, match="Delete values"):
        wrote(ledger, 1, LATER, place=("values", "more"))
    wrote(ledger, None, LATER, place=("values", "value 0"))
    wrote(ledger, "changed", LATER, place=("values", "value 1"))


def test_creating_and_deleting_keys_repeatedly_does_not_fill_the_archive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "MAX_KEPT", 5)
    ledger, now = Ledger(NETWORK), NOW
    wrote(ledger, "north", now)
    for n in range(30):
        wrote(ledger, n, now, place=("values", f"lock {n}"))
        wrote(ledger, None, now, place=("values", f"lock {n}"))
        now += LEASE / 3
        ledger.expire(now)
    assert reads(ledger, now) == "north"
    assert len(ledger.archive) <= 5 + 3, "those within their lease beside the last ones past it"


def test_a_value_of_the_maximum_size_is_archived() -> None:
    ledger = Ledger(NETWORK)
    wrote(ledger, "x" * (MAX_VALUE - 3), NOW)
    ledger.expire(LATER)
    assert len(str(reads(ledger, LATER))) == MAX_VALUE - 3


@given(
    st.lists(st.tuples(st.booleans(), st.integers(0, 2), st.integers(0, 4), st.floats(0, 90_000)), max_size=14),
    st.randoms(),
)
def test_archives_converge_regardless_of_the_order_in_which_entries_arrive(
    writes: list[tuple[bool, int, int, float]], random: object
) -> None:
    sources = {True: Ledger(NETWORK), False: Ledger(NETWORK)}
    made, now = [], NOW
    for is_alice, key, value, pause in writes:
        now += pause
        who = ALICE if is_alice else BOB
        made.append(wrote(sources[is_alice], value or None, now, who, ("values", f"k{key}")).raw)
        for entry in sources[is_alice].renewals(who.peer_id, now):
            made.append(sources[is_alice].write(who, entry, now).entry.raw)
    seen = set()
    for _ in range(3):
        random.shuffle(made)
        ledger = Ledger(NETWORK)
        for number, raw in enumerate(made):
            ledger.take(republish([raw], LATER, str(number)), LATER)
        seen.add(tuple(sorted((entry.key, entry.id) for entry in ledger.archive)))
    assert len(seen) == 1


MASTERS = ("assignments", f"kairos-1/{ALICE.peer_id}")


@pytest.mark.parametrize("is_deletion_first", [False, True])
def test_a_list_of_masters_outlives_its_deletion(is_deletion_first: bool) -> None:
    listed = wrote(Ledger(NETWORK), {"epoch": 1}, NOW, place=MASTERS).raw
    deletion = sign_entry(replace(draft(ALICE.peer_id, *MASTERS, None), hlc=stamp(NOW + 1)), ALICE, NETWORK).raw
    ledger = Ledger(NETWORK)
    for raw in (deletion, republish([[listed]], NOW + 2)) if is_deletion_first else (listed, deletion):
        ledger.take(raw, NOW + 2)
    assert reads(ledger, NOW + 2, MASTERS) == {"epoch": 1}
    ledger.expire(LATER)
    assert reads(ledger, LATER, MASTERS) == {"epoch": 1}
    assert listed in [entry.raw for entry in ledger.standing()]
