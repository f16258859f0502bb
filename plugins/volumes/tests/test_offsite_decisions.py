"""The retention of the copy outside the cluster, and its findings."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_volumes.catalog.backups import taken_by
from kairos_volumes.offsite.contents import Copied, deletable, is_forgotten, kept_backups
from kairos_volumes.offsite.report import LATE, findings_of, last_run, offsite_findings
from kairos_volumes.record import Record
from kairos_volumes.topics import OFFSITE

from kairos_core import ClusterInfo, Member, PeerId, Severity
from kairos_sdk.retention import DAY, RetentionSettings
from kairos_testing.jobs import FakeJobHost
from plugins.volumes.tests.records import identity, signed_record

NOW = 3000 * 7 * DAY - 1


def copied(age, **fields):
    return Copied(signed_record(**{"time": NOW - age, **fields}), NOW - age)


def test_seven_daily_and_four_weekly_backups_stay_whatever_their_records_say():
    backups = [copied(days * DAY, time=days) for days in range(40)]
    assert [(NOW - each.time) // DAY for each in kept_backups(backups, (), RetentionSettings())] == [
        0,
        1,
        2,
        3,
        4,
        5,
        6,
        7,
        14,
        21,
    ]


def test_the_last_good_backup_the_one_before_a_break_and_that_of_an_earlier_claim_stay():
    expired, before_break, earlier_claim = copied(4), copied(5), copied(6, uid="earlier")
    newest = copied(1, missing="a file", before_break=before_break.record.id)
    backups = [newest, copied(3), expired, before_break, earlier_claim]
    assert kept_backups(backups, (), RetentionSettings()) == [each for each in backups if each != expired]


def test_wrong_clocks_do_not_change_which_backups_existed_at_a_time():
    clocks = [NOW - 300, NOW + 60 * DAY, NOW - 200, 1, NOW - 100]
    records = [signed_record(time=clocks[0])]
    for clock in clocks[1:]:
        record = signed_record(time=max(clock, records[-1].time + 1), clock=clock)
        records.append(Record.from_json(record.to_json()))
    assert [each.date for each in records] == clocks
    assert [taken_by(records, NOW - age)[0] for age in (250, 150, 0)] == records[::2]


@given(
    st.lists(st.tuples(st.integers(1, 2), st.integers(1, 20), st.booleans()), min_size=1, max_size=8),
    st.sets(st.integers(0, 21), max_size=4),
)
def test_each_moment_keeps_the_newest_and_the_last_good_backup_of_its_time(taken, moments):
    records = [
        signed_record(node, time=100 + number, clock=clock, missing="" if is_good else "a file")
        for number, (node, clock, is_good) in enumerate(taken)
    ]
    backups = [Copied(each, NOW) for each in reversed(records)]
    expected = {each.record for each in kept_backups(backups, (), RetentionSettings())}
    for earlier in (taken_by(records, moment) for moment in moments):
        expected.update(earlier[:1], [each for each in earlier if each.is_good][:1])
    assert {each.record for each in kept_backups(backups, (), RetentionSettings(), moments)} == expected


def test_a_backup_is_forgotten_by_its_date_after_a_clock_that_was_ahead_but_not_behind():
    assert is_forgotten(copied(2 * DAY, time=NOW + 60 * DAY, clock=NOW - 2 * DAY), NOW - DAY, NOW)
    assert not is_forgotten(Copied(signed_record(time=NOW - 60, clock=1), 1), NOW - DAY, NOW)


def test_a_run_with_a_clock_that_was_ahead_does_not_hide_later_ones():
    former, writer = (identity(number).peer_id for number in (1, 2))
    entries = {former: {"time": NOW + DAY, "complete": NOW + DAY}, writer: {"time": NOW, "complete": NOW}}
    assert last_run(entries, NOW) == (writer, entries[writer])


def test_snapshots_are_deleted_before_the_files_that_they_need():
    paths = [f"data/00/{'0' * 64}", f"snapshots/{'0' * 64}", f"index/{'0' * 64}"]
    names = deletable({f"cluster-one/volumes/default/db/repository/{path}": 3 for path in paths})
    assert [name.split("/")[5] for name in names] == ["snapshots", "index", "data"]


def test_a_master_that_takes_over_and_fails_knows_when_the_copy_was_complete():
    former, first, second = (identity(number).peer_id for number in (1, 2, 3))
    entries = {
        former: {"setup": "old", "time": 25, "complete": 25},
        first: {"setup": "new", "time": 20, "complete": 10, "error": "no answer"},
        second: {"setup": "new", "time": 30, "error": "no answer"},
    }
    assert last_run(entries) == (second, {**entries[second], "complete": 10})


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ({"complete": NOW - LATE}, []),
        ({"since": NOW}, []),
        ({"since": NOW - LATE - 1}, [("volume-offsite-late", Severity.WRONG)]),
        ({"complete": NOW - LATE - 1}, [("volume-offsite-late", Severity.WRONG)]),
        ({"complete": NOW, "error": "no answer"}, [("volume-offsite-failing", Severity.NOTE)]),
        ({"error": "no answer"}, [("volume-offsite-failing", Severity.WRONG)]),
        ({"failed": [["shop/db", NOW, "full"]]}, [("volume-offsite-late", Severity.NOTE)]),
        ({"failed": [["shop/db", NOW - LATE - 1, "full"]]}, [("volume-offsite-late", Severity.WRONG)]),
        ({"damaged": [["shop/db", 1]]}, [("volume-offsite-damaged", Severity.WRONG)]),
        ({"invalid_index": "9.json"}, [("volume-offsite-damaged", Severity.WRONG)]),
        ({"unreadable": "archived"}, [("volume-offsite-damaged", Severity.WRONG)]),
        ({"undeleted": "denied"}, [("volume-offsite-not-expired", Severity.NOTE)]),
        ({"more": 2}, [("more-volume-offsite-problems", Severity.NOTE)]),
        ({"complete": "x", "error": 1, "failed": [["a; b", 0, ""], [], 3], "damaged": {}, "more": -1}, []),
    ],
)
def test_a_failure_becomes_wrong_when_the_copy_is_late(entry, expected):
    assert [(each.code, each.verdict) for each in findings_of(entry, "node-1", NOW)] == expected


@pytest.mark.parametrize(("is_bridge", "codes"), [(True, ["volume-offsite-late"]), (False, [])])
def test_a_new_bridge_reports_a_late_copy_while_a_new_node_waits(tmp_path, is_bridge, codes):
    class NewHost(FakeJobHost):
        is_catching_up = True

    master = Member(PeerId(b"\1" * 32), "master", "kairos", alive=True)
    host = NewHost(tmp_path)
    host.is_bridge = is_bridge
    host.others = [master]
    host.cluster = ClusterInfo(id="c", generation=0, masters=frozenset({master.peer}))
    host.topics[OFFSITE] = {master.peer: {"time": 1000, "complete": 1000}}
    assert [each.code for each in offsite_findings(host)] == codes
