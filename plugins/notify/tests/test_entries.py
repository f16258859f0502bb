"""The ledger entries are bounded, rarely change, and survive any content."""

import msgpack
from hypothesis import given
from hypothesis import strategies as st
from kairos_notify.problems import Problem, problem_of, read_problem
from kairos_notify.records import MAX_OPEN, MAX_VERSIONS, Record, Told, merge, read_failure, read_record
from kairos_notify.reports import Report, problems_in, texts_in

from kairos_core.model import Cause, FindingKind

DISK_KIND = FindingKind("disk-nearly-full", cause=Cause.NONE, is_per_machine=True)
DISK = Problem(code="disk-nearly-full", message="1 GB is free", declared=DISK_KIND)
BACKUP = Problem(code="backup-too-old")
ENTRY_LIMIT = 16_000

TEXTS = st.sampled_from(["", "disk-nearly-full", "a\r\nb\x1b", "\ud800", "🙂" * 500])
SCALARS = st.none() | st.integers() | st.floats() | TEXTS | st.binary()
VALUES = st.recursive(SCALARS, lambda each: st.lists(each, max_size=6) | st.dictionaries(TEXTS, each), max_leaves=9)
FIELDS = st.sampled_from(["versions", "open", "delivered", "tested", "failure", "problems", "sees", "kinds", "waits"])


@given(st.dictionaries(FIELDS, VALUES))
def test_any_entry_can_be_read(entry):
    record = merge([read_record(entry), Record()])
    assert read_record(record.to_entry()) == record
    assert all(each.message.isprintable() for each in problems_in(entry))
    assert all(isinstance(each, str) for each in texts_in(entry, "sees"))
    assert (read_failure(entry) or ("",))[0].isprintable()


@given(st.dictionaries(st.sampled_from(["delay", "cause", "is_per_machine"]), VALUES))
def test_any_kind_has_a_bounded_delay(kind):
    [problem] = problems_in({"problems": [["fan-stopped", "", "", ""]], "kinds": [kind]})
    assert 0 <= problem.delay <= 3600


def test_the_largest_entries_fit_into_the_ledger():
    text = "🙂" * 5000
    rows = [["c" * 64, f"{number}{text}", text, text, text, text] for number in range(100)]
    versions = {f"{number:52}": 1 << 34 for number in range(MAX_VERSIONS)}
    kinds = [[3600, max(Cause, key=len), True, True]] * 100
    record = read_record({"open": rows, "versions": versions, "waits": [1 << 34] * 100, "kinds": kinds})
    assert len(record.open) == MAX_OPEN
    own = {"failure": ["r" * 200, "t" * 16, 1 << 34], "since": [1 << 34] * MAX_OPEN, "daily_limit": 1 << 34}
    assert len(msgpack.packb(record.to_entry() | own)) < ENTRY_LIMIT

    report = Report({}, 0)
    for _ in range(5):
        report.observe([read_problem("c" * 64, f"{number}{text}", text, text) for number in range(1000)], (), 0)
    assert len(msgpack.packb(report.entry(["d" * 16] * 8))) < ENTRY_LIMIT


def test_a_record_keeps_the_kinds_of_its_problems_although_a_sender_copies_it_without_them():
    entry = Record(open=(Told(BACKUP), Told(DISK))).advanced("a", 1000).to_entry()
    copy = read_record({name: value for name, value in entry.items() if name != "kinds"})
    assert [each.problem.kind for each in copy.open] == [FindingKind(BACKUP.code), FindingKind(DISK.code)]
    for records in ([read_record(entry), copy], [copy, read_record(entry)]):
        assert [each.problem.kind for each in merge(records).open] == [FindingKind(BACKUP.code), DISK_KIND]


def test_a_later_record_wins_even_if_its_clock_is_behind():
    opened = Record(open=(Told(DISK),)).advanced("a", 2_000_000_000)
    closed = Record(versions=opened.versions).advanced("b", 1000)
    assert merge([opened, closed]) == merge([closed, opened]) == closed


def test_after_a_partition_the_problems_of_both_sides_are_open():
    one = Record(open=(Told(DISK),)).advanced("a", 1000)
    other = Record(open=(Told(BACKUP),)).advanced("b", 1000)
    merged = merge([one, other])
    assert merged.open == (Told(BACKUP), Told(DISK))
    assert merge([other, one]) == merge([one, merged, other]) == merged


def test_the_record_of_a_long_gone_sender_reopens_nothing():
    old = Record(open=(Told(DISK),)).advanced("first", 1000)
    record = Record(versions=old.versions)
    for number in range(3 * MAX_VERSIONS):
        record = record.advanced(str(number), 2000 + number)
    assert len(record.versions) == MAX_VERSIONS
    assert merge([old, record]) == record


def entries(checks, seen=()):
    report = Report({}, 0)
    found = []
    for problems in checks:
        report.observe(problems, seen, 0)
        found.append(report.entry([]))
    return found


def test_a_single_check_or_a_new_wording_changes_no_entry():
    reworded = Problem(code="disk-nearly-full", message="2 GB are free", declared=DISK_KIND)
    kind = {"delay": 120, "cause": "none", "is_per_machine": True, "notifies_as_note": False}
    entry = {"problems": [["disk-nearly-full", "", "1 GB is free", ""]], "kinds": [kind]}
    checks = [[DISK], [], [DISK], [DISK], [reworded], [], [DISK], [], []]
    assert entries(checks) == [None, None, None, entry, entry, entry, entry, entry, None]


def test_a_worker_publishes_a_problem_of_the_cluster_only_if_no_sender_sees_it():
    assert entries([[BACKUP]] * 9, seen={BACKUP.digest}) == [None] * 9
    assert [entry is not None for entry in entries([[BACKUP]] * 5)] == [False, False, False, True, True]


def test_advice_is_not_sent_but_a_failing_backup_is():
    finding = {"check": "c", "verdict": "note", "message": "m", "remedy": "", "code": "no-spare", "subject": ""}
    assert problem_of(finding, "a") is None
    assert (
        problem_of(finding | {"code": "backup-failing", "kind": {"notifies_as_note": True}}, "a").code
        == "backup-failing"
    )
    assert problem_of(finding | {"code": "", "verdict": "wrong"}, "a").key == ("unknown", "c", "")
    assert (
        problem_of(finding | {"code": "kubernetes-failed", "verdict": "wrong", "subject": "a"}, "a").message == "a: m"
    )
    assert problem_of(finding | {"verdict": "wrong", "kind": {"cause": "offline-master"}}, "a") is None
