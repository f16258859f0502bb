"""When messages are sent, as a function of the findings and of time."""

from dataclasses import replace

import pytest
from kairos_notify.decisions import Knowledge, decide
from kairos_notify.problems import Problem, problem_of
from kairos_notify.records import MAX_OPEN, Record, read_record
from kairos_notify.reports import Report
from kairos_notify.samples import Machine, View, sample_of
from kairos_notify.tracker import Tracker

from kairos_app.api.schema import finding_document
from kairos_core import Finding, Severity
from kairos_core.model import Cause, FindingKind

STEP = 30
NAMES = ("a", "b", "c")
FULL_ETCD = Problem(code="etcd-full", message="etcd is full", declared=FindingKind("etcd-full", cause=Cause.NONE))
OUTAGE = Problem(code="application-outage", subject="shop.kairos")
LATE = Problem(code="volume-backup-late", subject="shop/db", declared=FindingKind("volume-backup-late", delay=900))
DISK = Problem(code="disk-nearly-full", declared=FindingKind("disk-nearly-full", cause=Cause.NONE, is_per_machine=True))


class Sender:
    """The master `a`, whose messages always arrive."""

    def __init__(self, names=NAMES):
        self.names = names
        self.tracker = Tracker()
        self.told = ()
        self.muted = ()

    def watch(self, minutes, *problems, states=(), planned=(), reminds=False, **view):
        """Let the cluster be in one state for a while. Return the messages, with the minute of each."""
        machines = {
            name: Machine(peer=name, name=name, is_master=name == "a", is_in_maintenance=name in planned)
            for name in self.names
        }
        machines |= {name: replace(machines[name], state=state) for name, state in dict(states).items()}
        summary = {"code": view.pop("summary", ""), "message": "", "remedy": ""}
        sample = sample_of(View(me="a", summary=summary, problems=problems, machines=machines, **view))
        messages = []
        for step in range(int(minutes * 60 / STEP)):
            self.tracker.observe(sample, self.told, STEP)
            told = {each.problem.key: each for each in self.told}
            known = Knowledge(told=told, muted=self.muted, wants_reminder=reminds and step == 0)
            if update := decide(self.tracker.tracks, known):
                self.told = update.applied_to(self.told)
                marked = (("+", update.opened), ("=", update.ongoing), ("-", update.resolved))
                words = [mark + each.problem.code for mark, rows in marked for each in rows]
                messages.append((step * STEP / 60, " ".join(words)))
        return messages


B_OFF = {"b": "silent"}


def test_a_problem_opens_after_two_minutes_and_closes_after_five():
    sender = Sender()
    assert sender.watch(60, FULL_ETCD) == [(2, "+etcd-full")]
    assert sender.watch(60) == [(5, "-etcd-full")]


def test_short_problems_and_two_reboots_in_a_row_give_no_message():
    sender = Sender()
    for pause in (3, 21, 3, 21, 3):
        assert sender.watch(1.5, FULL_ETCD, OUTAGE, states=B_OFF) == []
        assert sender.watch(3, OUTAGE, states={"b": "starting"}) == []
        assert sender.watch(3, states={"b": "starting"}) == []
        assert sender.watch(pause) == []


def test_problems_that_begin_within_a_minute_share_a_message():
    sender = Sender()
    sender.watch(1, OUTAGE)
    assert sender.watch(10, OUTAGE, FULL_ETCD) == [(2, "+application-outage +etcd-full")]


@pytest.mark.parametrize("begins", [0, 1, 3, 6, 14, 16, 600])
@pytest.mark.parametrize("muted", [(), ("b",)])
@pytest.mark.parametrize("problem", [OUTAGE, LATE, FULL_ETCD], ids=lambda each: each.code)
def test_a_lost_machine_delays_another_problem_by_at_most_a_quarter_of_an_hour(begins, muted, problem):
    sender = Sender()
    sender.muted = muted
    sender.watch(begins, states=B_OFF)
    [minute] = [at for at, words in sender.watch(60, problem, states=B_OFF) if f"+{problem.code}" in words]
    assert minute <= 15


@pytest.mark.parametrize("ends", [0, 2, 6, 14])
@pytest.mark.parametrize("restarts", [False, True])
def test_the_effects_of_a_power_cut_share_its_messages(ends, restarts):
    sender = Sender()
    assert sender.watch(60, OUTAGE, states=B_OFF) == [(2, "+machine-offline +application-outage")]
    if restarts:
        sender.tracker = Tracker()
    messages = sender.watch(ends, OUTAGE, states={"b": "starting"}) + sender.watch(60)
    assert [words for _, words in messages] == ["-machine-offline -application-outage"]


def test_an_effect_can_end_and_begin_again_while_the_machine_is_away():
    sender = Sender()
    assert sender.watch(6, OUTAGE, states=B_OFF) == [(2, "+machine-offline +application-outage")]
    assert sender.watch(60, states=B_OFF) == [(5, "-application-outage")]
    assert sender.watch(60, OUTAGE, states=B_OFF) == [(2, "+application-outage")]


def test_an_outage_that_a_probe_finds_after_13_minutes_is_sent_within_20_despite_a_loss():
    sender = Sender()
    sender.watch(13, states=B_OFF)
    assert sender.watch(7, OUTAGE, states=B_OFF) == [(5, "+application-outage")]


def test_an_effect_that_outlasts_the_return_is_sent():
    sender = Sender()
    sender.watch(5, states=B_OFF)
    assert sender.watch(2, OUTAGE, states=B_OFF) == []
    assert sender.watch(60, OUTAGE) == [(3, "+application-outage"), (20, "-machine-offline")]


def test_the_reminder_lists_the_open_problems():
    sender = Sender()
    sender.watch(5, FULL_ETCD, states=B_OFF)
    assert sender.watch(5, FULL_ETCD, states=B_OFF, reminds=True) == [(0, "=machine-offline =etcd-full")]


def test_many_problems_of_one_kind_hide_no_other_kind():
    sender = Sender()
    outages = [replace(OUTAGE, subject=str(number)) for number in range(30)]
    sender.watch(5, *outages)
    assert sender.watch(5, *outages, FULL_ETCD) == [(2, "+etcd-full")]


def test_the_failure_of_the_last_ready_master_names_its_effect():
    sender = Sender()
    sender.watch(16, states={"a": "starting"})
    assert "the cluster has no master" in sender.told[0].problem.message


def test_maintenance_neither_repeats_an_open_problem_nor_hides_its_end():
    sender = Sender()
    sender.watch(5, OUTAGE)
    assert sender.watch(30, OUTAGE, is_busy=True) + sender.watch(30, OUTAGE) == []
    assert sender.watch(30, is_busy=True) == [(5, "-application-outage")]


def test_a_long_rollout_that_interrupts_an_application_again_and_again_gives_no_message():
    sender = Sender()
    for _ in range(30):
        assert sender.watch(3, OUTAGE, is_busy=True) + sender.watch(2, is_busy=True) == []
    assert sender.watch(6) + sender.watch(1, OUTAGE) == []


@pytest.mark.parametrize(("bad", "good"), [(0.5, 0.5), (0.5, 2), (1, 4), (1.5, 1.5), (1.5, 7)])
def test_a_short_problem_that_keeps_returning_is_sent_once_within_twenty_minutes(bad, good):
    sender = Sender()
    rounds = [sender.watch(bad, OUTAGE) + sender.watch(good) for _ in range(30)]
    [minute] = [number * (bad + good) + at for number, messages in enumerate(rounds) for at, _ in messages]
    assert minute < 20
    assert [words for _, words in sender.watch(21)] == ["-application-outage"]


def test_a_sender_that_keeps_failing_waits_as_long_as_the_others_to_announce_its_return():
    other = Sender()
    other.watch(4, states=B_OFF)
    other.watch(8)
    other.watch(4, states=B_OFF)
    rebooted = Sender()
    rebooted.told = read_record(Record(open=other.told).to_entry()).open
    assert rebooted.watch(9) == []
    assert [words for _, words in rebooted.watch(2)] == ["-machine-offline"]


def test_the_kind_of_another_plugin_reaches_the_sender_from_a_worker():
    kind = FindingKind("fan-stopped", delay=420, cause=Cause.NONE, is_per_machine=True, notifies_as_note=True)
    problem = problem_of(finding_document(Finding("fan", Severity.NOTE, "the fan has stopped", kind=kind)), "b")
    report = Report({}, 0)
    for _ in range(2):
        report.observe([problem], (), 0)
    reports = {"b": report.entry([]), "c": report.entry([])}
    assert Sender().watch(30, reports=reports, senders="abc", is_busy=True) == [(7, "+fan-stopped +fan-stopped")]


def test_maintenance_is_quiet_until_it_overruns():
    assert Sender().watch(30, OUTAGE, states=B_OFF, planned="b") == [(15, "+machine-offline +application-outage")]
    sender = Sender()
    assert sender.watch(8, OUTAGE, is_busy=True) + sender.watch(4, OUTAGE) + sender.watch(10) == []
    assert sender.watch(30, FULL_ETCD, is_busy=True) == [(2, "+etcd-full")]


def test_the_message_about_a_lost_machine_does_not_name_one_that_starts_slowly_in_a_rollout():
    sender = Sender()
    assert sender.watch(8, states=B_OFF | {"c": "starting"}, is_busy=True) == [(2, "+machine-offline")]


def test_slow_starts_in_several_turns_of_rollouts_neither_open_nor_close_a_problem():
    sender = Sender()
    starting = {"b": "starting"}
    assert sender.watch(30, states=starting, planned="b") == []
    assert sender.watch(60, states=starting) == [(45, "+machine-not-ready")]
    assert sender.watch(30, states=starting, planned="b") == []
    assert [words for _, words in sender.watch(30)] == ["-machine-not-ready"]


def test_machines_may_wait_for_a_slow_restore_but_not_for_ever():
    starting = {"b": "starting", "c": "starting"}
    assert Sender().watch(30, states=starting)[0][0] == 15
    assert Sender().watch(60, states=starting, is_busy=True)[0][0] == 45


def test_a_problem_with_short_gaps_is_sent_once():
    sender = Sender()
    messages = [each for _ in range(50) for each in sender.watch(1, states=B_OFF) + sender.watch(0.5)]
    assert [words for _, words in messages] == ["+machine-offline"]


def test_a_problem_that_keeps_coming_back_stays_open():
    sender = Sender()
    messages = [each for _ in range(50) for each in sender.watch(4, FULL_ETCD) + sender.watch(12)]
    assert [words for _, words in messages] == ["+etcd-full", "-etcd-full"] * 2 + ["+etcd-full"]


def test_a_machine_that_is_cut_off_reports_only_its_own_problems_and_closes_nothing():
    sender = Sender()
    sender.watch(5, FULL_ETCD)
    alone = {"states": dict.fromkeys(NAMES, "unknown"), "summary": "cut-off"}
    assert sender.watch(60, OUTAGE, **alone) == [(2, "+cut-off")]
    assert sender.watch(60, OUTAGE, DISK, **alone) == [(2, "+disk-nearly-full")]


def test_a_master_that_has_lost_all_workers_still_reports_its_applications():
    sender = Sender()
    alone = {"states": {"b": "unknown", "c": "unknown"}, "summary": "cut-off"}
    sender.watch(60, **alone)
    assert sender.watch(60, OUTAGE, **alone) == [(2, "+application-outage")]


def test_the_problem_of_an_offline_machine_is_not_resolved():
    sender = Sender()
    reports = {"b": {"problems": [["disk-nearly-full", "", "the disk is full", ""]]}}
    assert sender.watch(5, reports=reports) == [(2, "+disk-nearly-full")]
    assert sender.watch(60, reports=reports, states=B_OFF) == [(2, "+machine-offline")]
    assert sender.watch(60, reports=reports) == [(5, "-machine-offline")]


def test_without_a_master_no_problem_of_the_cluster_is_resolved():
    sender = Sender()
    sender.watch(5, OUTAGE)
    assert sender.watch(60, states={"a": "stopped"}) == []


def test_a_problem_that_only_another_sender_sees_is_not_resolved():
    sender = Sender()
    sender.watch(5, OUTAGE)
    assert sender.watch(60, senders="ab", reports={"b": {"sees": [OUTAGE.digest]}}) == []


def test_muting_repeats_nothing_afterwards_and_still_sends_the_end():
    sender = Sender()
    sender.watch(5, states=B_OFF)
    sender.muted = ("b", "c")
    both = {"b": "silent", "c": "silent"}
    assert sender.watch(60, states=both, reminds=True) == []
    sender.muted = ()
    assert sender.watch(60, states=both) == [(0, "+machine-offline")]
    sender.muted = ("b", "c")
    assert sender.watch(60) == [(5, "-machine-offline -machine-offline")]


def test_a_thousand_lost_or_complaining_machines_give_one_bounded_message():
    names = ("a", *(f"n{number}" for number in range(1000)))
    sender = Sender(names)
    rows = [["disk-nearly-full", str(number), "full", ""] for number in range(100)]
    reports = dict.fromkeys(names[500:], {"problems": rows})  # noqa: RUF024 - it is only read
    [(_, words)] = sender.watch(4, FULL_ETCD, states=dict.fromkeys(names[1:500], "silent"), reports=reports)
    assert len(sender.told) <= MAX_OPEN
    assert {"+etcd-full", "+more-problems"} < set(words.split())


def test_a_worker_cannot_speak_for_the_cluster_or_for_another_machine():
    sender = Sender()
    rows = [["machine-offline", "c", "c does not answer", ""], ["etcd-full", "", "etcd is full", ""], 7, [1, 2, 3, 4]]
    sender.watch(5, reports={"b": {"problems": rows}, "stranger": {"problems": rows}})
    assert [(each.problem.machine, each.problem.message) for each in sender.told] == [
        ("b", "b reports: etcd is full"),
        ("b", "b reports: "),
    ]
