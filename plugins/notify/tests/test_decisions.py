"""When messages are sent, as a function of the findings and of time."""

from dataclasses import replace

import pytest
from kairos_notify.decisions import Knowledge, decide
from kairos_notify.problems import Problem
from kairos_notify.records import MAX_OPEN
from kairos_notify.samples import Machine, View, sample_of
from kairos_notify.tracker import Tracker

STEP = 30
NAMES = ("a", "b", "c")
FULL_ETCD = Problem(code="etcd-full", message="etcd is full")
OUTAGE = Problem(code="application-outage", subject="shop.kairos")
ONE_COPY = Problem(code="volume-one-copy", subject="shop/db")
LATE = Problem(code="volume-backup-late", subject="shop/db")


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


def test_short_problems_and_outages_give_no_message():
    sender = Sender()
    for _ in range(5):
        assert sender.watch(1.5, FULL_ETCD, OUTAGE, states=B_OFF) == []
        assert sender.watch(6, OUTAGE, states={"b": "starting"}) == []
        assert sender.watch(3) == []


def test_problems_that_begin_within_a_minute_share_a_message():
    sender = Sender()
    sender.watch(1, OUTAGE)
    assert sender.watch(10, OUTAGE, FULL_ETCD) == [(2, "+application-outage +etcd-full")]


@pytest.mark.parametrize("begins", [0, 1, 3, 6, 14])
@pytest.mark.parametrize("ends", [0, 2, 6, 18])
@pytest.mark.parametrize("restarts", [False, True])
def test_the_effects_of_a_power_cut_get_no_messages_of_their_own(begins, ends, restarts):
    sender = Sender()
    messages = sender.watch(begins, states=B_OFF)
    messages += sender.watch(30, OUTAGE, states=B_OFF)
    messages += sender.watch(120, OUTAGE, ONE_COPY, states=B_OFF)
    messages += sender.watch(60, OUTAGE, ONE_COPY, LATE, states=B_OFF)
    if restarts:
        sender.tracker = Tracker()
    messages += sender.watch(ends, OUTAGE, LATE, states={"b": "starting"})
    messages += sender.watch(1, LATE)
    messages += sender.watch(60)
    first, second = (words for _, words in messages)
    assert first.startswith("+machine-offline")
    assert second == first.replace("+", "-")


def test_an_effect_that_ends_before_the_machine_returns_is_closed_with_the_machine():
    sender = Sender()
    assert sender.watch(6, OUTAGE, states=B_OFF) == [(2, "+machine-offline +application-outage")]
    assert sender.watch(60, states=B_OFF) == []
    assert sender.watch(60) == [(5, "-machine-offline -application-outage")]


def test_an_effect_that_outlasts_the_return_is_opened_in_the_second_message():
    sender = Sender()
    sender.watch(5, states=B_OFF)
    sender.watch(5, OUTAGE, states=B_OFF)
    assert sender.watch(60, OUTAGE) == [(20, "+application-outage -machine-offline")]


def test_a_machine_that_stays_off_hides_no_other_problem():
    sender = Sender()
    sender.watch(5, states=B_OFF)
    assert sender.watch(20, FULL_ETCD, states=B_OFF) == [(2, "+etcd-full")]
    assert sender.watch(20, FULL_ETCD, OUTAGE, LATE, states=B_OFF) == [(2, "+application-outage")]
    [(_, reminder)] = sender.watch(5, FULL_ETCD, OUTAGE, LATE, states=B_OFF, reminds=True)
    assert reminder == "+volume-backup-late =machine-offline =application-outage =etcd-full"


def test_maintenance_is_quiet_until_it_overruns():
    assert Sender().watch(30, OUTAGE, states=B_OFF, planned="b") == [(15, "+machine-offline +application-outage")]
    sender = Sender()
    assert sender.watch(8, OUTAGE, is_busy=True) + sender.watch(4, OUTAGE) + sender.watch(10) == []
    assert sender.watch(30, FULL_ETCD, is_busy=True) == [(2, "+etcd-full")]


def test_a_problem_with_short_gaps_is_sent_once():
    sender = Sender()
    messages = [each for _ in range(50) for each in sender.watch(1, states=B_OFF) + sender.watch(0.5)]
    assert [words for _, words in messages] == ["+machine-offline"]


def test_a_problem_that_keeps_coming_back_stays_open():
    sender = Sender()
    messages = [each for _ in range(50) for each in sender.watch(4, FULL_ETCD) + sender.watch(12)]
    assert [words for _, words in messages] == ["+etcd-full", "-etcd-full"] * 2 + ["+etcd-full"]


def test_a_machine_that_is_cut_off_reports_nothing_else_and_closes_nothing():
    sender = Sender()
    sender.watch(5, FULL_ETCD)
    assert sender.watch(60, OUTAGE, states={"b": "unknown", "c": "unknown"}, summary="cut-off") == [(2, "+cut-off")]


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
