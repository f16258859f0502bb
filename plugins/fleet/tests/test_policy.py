"""Retention, version skew and the warnings, as values."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest
from kairos_fleet.backup.health import Health
from kairos_fleet.backup.policy import may_hold_another, may_hold_offsite, rank_holders, retained
from kairos_fleet.backup.record import Record
from kairos_fleet.inventory.versions import Machine, examine_age, examine_skew, summarize

from kairos_core import Identity, Member, PeerId, ProtocolError, Snapshot
from kairos_sdk.blobs.store import Blob
from kairos_sdk.retention import DAY, WEEK, RetentionSettings

MASTER = Identity(b"m" * 32)
SNAPSHOT = Snapshot(engine="k3s", version="v1.33.4", kind="sqlite", cluster_uid="uid", node_name="boss")


def record(hour: int, **changes: object) -> Record:
    fields = {"scope": "", "generation": 1, "serial": hour, "time": hour * 3600, "interval": 3600, "sealed_key": b""}
    fields |= {"master": MASTER.peer_id, "recipient": MASTER.peer_id, "snapshot": SNAPSHOT}
    return Record(blob=Blob(f"{hour:064x}", 1), **fields | changes)


def kept_of(records, is_held=lambda _: True, unix_now=math.inf, **retention) -> list[Record]:
    return retained(records, is_held, RetentionSettings(**retention), unix_now)


def hourly(hours: int, is_held=lambda _: True) -> list[Record]:
    kept: list[Record] = []
    for hour in range(hours):
        kept = kept_of([*kept, record(hour)], is_held)
    return kept


def test_retention_keeps_24_recent_7_daily_and_4_weekly_backups() -> None:
    kept = hourly(24 * 42)
    assert {each.serial for each in kept} >= set(range(24 * 41, 24 * 42))
    assert {each.time // DAY for each in kept} == {20, 27, 34, *range(35, 42)}
    assert {each.time // WEEK for each in kept} == {2, 3, 4, 5}
    assert len(kept) == 24 + 6 + 3


def test_the_setting_decides_how_many_backups_of_each_period_stay() -> None:
    kept: list[Record] = []
    for hour in range(0, 24 * 100, 6):
        kept = kept_of([*kept, record(hour)], hourly=2, daily=3, weekly=0, monthly=3)
    days = sorted(each.time // DAY for each in kept)
    assert days == [58, 89, 97, 98, 99, 99], "the last of February, of March, and of three days, and the two newest"


@pytest.mark.parametrize(("days", "is_kept"), [(30, True), (31, False)])
def test_a_manual_backup_stays_for_30_days(days, is_kept) -> None:
    manual = record(0, is_manual=True)
    assert (manual in kept_of([manual, *map(record, range(1, 24 * days + 1))])) == is_kept


def test_a_master_whose_clock_is_ahead_does_not_make_a_manual_backup_expire() -> None:
    manual = record(0, is_manual=True)
    assert manual in kept_of([manual, record(1), *map(record, range(9000, 9030))], unix_now=2 * DAY)


def test_a_script_that_takes_manual_backups_neither_fills_the_disk_nor_displaces_the_first_of_a_day() -> None:
    records = [record(hour, is_manual=True) for hour in range(24 * 20)]
    kept = kept_of(records)
    assert {*records[::24], *records[-100:]} <= set(kept)
    assert len(kept) < 130


def test_a_machine_that_stores_one_backup_a_day_keeps_a_week_of_them() -> None:
    assert sum(each.serial % 24 == 0 for each in hourly(24 * 7, lambda each: each.serial % 24 == 0)) == 7


def test_backups_dated_far_in_the_future_do_not_make_newer_backups_expire() -> None:
    kept = kept_of([*(record(hour, time=1 << 34) for hour in range(30)), record(30)], lambda _: True)
    assert kept[0] == record(30)


@pytest.mark.parametrize(("days", "expected"), [(29, {9, 19}), (31, {19}), (400, {19})])
def test_the_backup_before_an_upgrade_stays_until_the_next_upgrade_and_for_30_days(days, expected) -> None:
    kept: list[Record] = []
    for hour in (*range(20), *range(20, 24 * days, 12)):
        snapshot = replace(SNAPSHOT, version=f"v1.{33 + min(hour // 10, 2)}.0")
        kept = kept_of([*kept, record(hour, snapshot=snapshot)], lambda _: True)
    assert {each.serial for each in kept if each.serial < 20} == expected


def test_the_last_backup_of_a_replaced_cluster_is_kept() -> None:
    new = [record(hour, generation=2, time=0, snapshot=replace(SNAPSHOT, cluster_uid="new")) for hour in range(9, 99)]
    old = [record(1, time=0), record(2, time=0)]
    assert [each.serial for each in kept_of([*old, *new]) if each.generation == 1] == [2]


def test_backup_metadata_is_valid_only_with_its_masters_signature() -> None:
    signed = record(1).sign(MASTER)
    assert Record.from_json(signed.to_json()) == signed
    altered = {**signed.to_json(), "text": signed.text.replace('"serial":1', '"serial":2')}
    odd = [{"text": text, "signature": ""} for text in ("[" * 4000, "7", '{"digest": []}', "\ud800")]
    for value in (record(1).sign(Identity(b"w" * 32)).to_json(), altered, None, {"text": [], "signature": {}}, *odd):
        with pytest.raises(ProtocolError):
            Record.from_json(value)


@pytest.mark.parametrize(
    ("age", "changes", "expected"),
    [
        (7000, {}, "ok: 116 min ago, copies on one; volumes are separate"),
        (3 * 3600, {}, "wrong: the newest backup is too old: it was taken 3 h ago"),
        (-DAY, {}, "wrong: the newest backup is too old: it was taken in the future by this machine's clock"),
        (3 * 3600, {"is_starting": True}, "ok: 3 h ago (too old), copies on one; volumes are separate"),
        (3 * DAY, {"is_enabled": False}, "ok: 3 days ago, copies on one; volumes are separate"),
        (5, {"copies": ()}, "ok: less than a minute ago, no copy off the master; volumes are separate"),
        (600, {"copies": ()}, "wrong: the newest backup has no copy off the master"),
        (
            600,
            {"copies": (), "has_other_machines": False},
            "note: the newest backup has no copy off the master, and no other machine can store a copy",
        ),
        (600, {"error": "boss: full"}, "note: backups fail on the master boss: full"),
        (600, {"error": "boss: full", "newest": None}, "wrong: backups fail on the master boss: full"),
        (600, {"newest": None, "is_expected": True}, "ok: none yet"),
    ],
)
def test_the_backup_health_check_describes_the_newest_backup(
    age: int, changes: dict[str, object], expected: str
) -> None:
    health = Health(**{"now": 3600 * 99 + age, "newest": record(99), "copies": ("one",), **changes})
    assert [f"{each.verdict}: {each.message}" for each in health.findings()] == [expected]


@pytest.mark.parametrize(("is_ready", "command"), [(True, "kairos backup create"), (False, "kairos status --watch")])
def test_a_new_backup_is_advised_only_if_a_master_can_take_it(is_ready: bool, command: str) -> None:
    health = Health(now=3600 * 99 + DAY, newest=record(99), copies=("one",), has_ready_master=is_ready)
    [finding] = health.findings()
    assert (finding.code, finding.commands) == ("backup-too-old", (command,))


@pytest.mark.parametrize(
    ("masters", "workers", "problem"),
    [
        (["v1.33.4+k3s1", "v1.34.0"], ["v1.33.9", "v1.31.0", "", "fake"], None),
        (["fake"], ["v1.33.0"], None),
        (["v1.32.0", "v1.34.0"], [], "Kubernetes on n0 is more than one minor version older"),
        (["v1.33.4", "v1.34.0"], ["v1.34.0"], "Kubernetes on n2 is newer than on a master (1.33)"),
        (["v1.34.0"], ["v1.30.9"], "Kubernetes on n1 is too old for a master (1.34)"),
    ],
)
def test_unsupported_version_skew_is_reported(masters: list[str], workers: list[str], problem: str | None) -> None:
    machines = {PeerId(bytes([n]) * 32): Machine(f"n{n}", "0.2.0", each) for n, each in enumerate(masters + workers)}
    found = [each.message for each in examine_skew(machines, list(machines)[: len(masters)])]
    assert [problem in each for each in found] == ([True] if problem else [])


@pytest.mark.parametrize(
    ("masters", "count"),
    [(["v1.29.2+k0s.0", "v1.30.1"], 1), (["v1.31.0", "v1.30.9"], 1), (["v1.31.0", ""], 0), ([], 0)],
)
def test_masters_below_the_oldest_supported_version_give_one_finding(masters: list[str], count: int) -> None:
    versions = enumerate([*masters, "v1.29.0"])
    machines = {PeerId(bytes([n]) * 32): Machine(f"n{n}", "0.2.0", each) for n, each in versions}
    assert [each.code for each in examine_age(machines, list(machines)[:-1])] == ["kubernetes-too-old"] * count


def test_the_version_summary_names_machines_that_run_an_uncommon_version() -> None:
    machines = [Machine(f"n{n}", "0.2.0", "v1.33.4" if n else "v1.32.1") for n in range(6)]
    assert summarize(machines) == "Kairos 0.2.0; Kubernetes v1.33.4 (5 machines), v1.32.1 (n0)"


def test_without_sites_neighbours_hold_the_backups_and_another_router_the_daily_one() -> None:
    me = Member(MASTER.peer_id, router="home")
    near = Member(PeerId(b"a" * 32), router="home")
    far = Member(PeerId(b"b" * 32), router="shop")
    metered = Member(PeerId(b"c" * 32), router="boat", is_metered=True)
    older = Member(PeerId(b"d" * 32))
    named = Member(PeerId(b"e" * 32), router="home", site="garage")
    assert rank_holders(me, [far, near], previous=[far.peer], masters=[]) == [near, far]
    assert may_hold_offsite(me, [near, far, metered, older]) == [far]
    assert may_hold_offsite(me, [far, named]) == [named]


def test_a_machine_on_a_metered_link_is_the_last_choice_as_a_holder() -> None:
    metered = Member(Identity(b"a" * 32).peer_id, is_metered=True)
    other = Member(Identity(b"b" * 32).peer_id)
    ranked = rank_holders(Member(MASTER.peer_id), [metered, other], previous=[metered.peer], masters=[other.peer])
    assert ranked == [other, metered]


@pytest.mark.parametrize("is_master_metered", [False, True])
def test_a_metered_link_carries_one_backup_a_day_that_has_a_copy(is_master_metered) -> None:
    me = Member(MASTER.peer_id, site="home", is_metered=is_master_metered)
    vans = [Member(PeerId(name * 32), site="road", is_metered=not is_master_metered) for name in (b"a", b"b")]
    kept: list[Record] = []
    sent = []
    for hour in range(72):
        kept = sorted(kept_of([*kept, record(hour)], lambda _: True), key=lambda each: each.time, reverse=True)
        for place, each in enumerate(kept):
            if not each.holders and (chosen := may_hold_another(me, each, kept, vans)):
                kept[place] = replace(each, holders=(chosen[0].peer,))
                sent.append(each.serial)
    assert sent == [0, 24, 48]


def test_a_neighbour_behind_the_same_metered_link_gets_every_backup() -> None:
    me = Member(MASTER.peer_id, site="boat", is_metered=True)
    neighbour = Member(PeerId(b"a" * 32), site="boat", is_metered=True)
    records = [record(1), record(0, holders=(neighbour.peer,))]
    assert may_hold_another(me, records[0], records, [neighbour]) == [neighbour]
