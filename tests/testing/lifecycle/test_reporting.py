"""The invariant about notifications finds each kind of wrong report, and accepts the right ones."""

from dataclasses import replace

import pytest

from kairos_testing.lifecycle.reporting import (
    CA_EXPIRING,
    CA_NOTICE_AGE,
    Expected,
    History,
    MachineHistory,
    Notice,
    is_reported,
    open_problems,
    problems_of_reports,
)
from kairos_testing.lifecycle.spans import Span

SENDER = MachineHistory(as_sender=[Span(0, 5000)])
OUTAGE = Span(1000, 1250)
OPENED = Notice(time=1150, sender="a", code="machine-offline", subject="b", machine="b", is_open=True)
ENDED = replace(OPENED, time=1600, is_open=False)
LIFE = History(
    notices=[OPENED, ENDED], machines={"a": SENDER, "b": replace(SENDER, outages=[OUTAGE])}, troubles=[OUTAGE]
)


def violated(**changes):
    return [each.partition(":")[0] for each in problems_of_reports(replace(LIFE, **changes))]


def test_a_loss_with_its_two_messages_is_right():
    assert violated() == []
    assert open_problems(LIFE) == []


def test_a_problem_without_its_end_stays_open_unless_all_senders_were_lost():
    assert open_problems(replace(LIFE, notices=[OPENED])) == [OPENED]
    assert open_problems(replace(LIFE, notices=[OPENED], resets=[1200])) == []


def test_a_message_may_repeat_only_if_all_senders_were_lost_in_between_also_after_a_later_loss():
    notices = [OPENED, replace(OPENED, time=1240), ENDED]
    assert violated(notices=notices, resets=[1200, 3000]) == []
    assert violated(notices=notices, resets=[500, 3000]) == ["problems_are_reported_once"]


@pytest.mark.parametrize("notices", [[], [replace(OPENED, time=1245)]], ids=["never", "late"])
def test_a_loss_needs_a_message_in_time(notices):
    assert violated(notices=notices) == ["lasting_problems_are_reported"]


def test_a_full_disk_needs_a_message():
    machines = {"a": SENDER, "b": MachineHistory(full_disks=[Span(1000, 1320)])}
    assert violated(machines=machines, notices=[]) == ["lasting_problems_are_reported"]
    assert violated(machines=machines, notices=[replace(OPENED, code="disk-nearly-full")]) == []


@pytest.mark.parametrize("sender", [MachineHistory(), replace(SENDER, outages=[Span(1100, 1105)])])
def test_no_message_is_due_without_an_undisturbed_sender(sender):
    assert violated(notices=[], machines={**LIFE.machines, "a": sender}) == []


def test_a_message_may_be_repeated_only_after_a_crash():
    notices = [OPENED, replace(OPENED, time=1240)]
    assert violated(notices=notices) == ["problems_are_reported_once"]
    assert violated(notices=notices, machines={**LIFE.machines, "a": replace(SENDER, outages=[Span(1150, 1155)])}) == []


def test_an_end_may_be_repeated_only_if_another_sender_has_delivered_while_it_was_cut_off():
    machines = {**LIFE.machines, "b": replace(SENDER, outages=[OUTAGE, Span(1400, 1605)])}
    notices = [OPENED, ENDED, replace(ENDED, time=1610)]
    cut_off = replace(OPENED, time=1550, sender="b", code="cut-off")
    assert "problems_are_reported_once" in violated(notices=notices, machines=machines)
    assert "problems_are_reported_once" not in violated(notices=[*notices, cut_off], machines=machines)


def test_an_end_needs_a_beginning():
    assert violated(notices=[OPENED, replace(ENDED, code="etcd-full")]) == ["problems_are_reported_once"]


def test_a_message_during_a_rollout_without_a_fault_is_wrong():
    assert violated(notices=[OPENED, replace(OPENED, time=3000, code="etcd-full")]) == ["reports_have_a_cause"]


def test_a_short_outage_is_worth_no_message():
    machines = {"a": SENDER, "b": MachineHistory(outages=[Span(1100, 1110)])}
    assert violated(machines=machines) == ["reports_have_a_cause"]


def test_an_application_without_pods_may_stay_down_but_is_reported_only_once():
    down = replace(OPENED, time=3000, code="application-outage", subject="app-1.kairos", machine="")
    assert open_problems(replace(LIFE, notices=[down])) == []
    assert violated(notices=[OPENED, down]) == []
    assert violated(notices=[OPENED, down, replace(down, time=3400)]) == ["problems_are_reported_once"]


def test_a_fault_counts_as_reported_only_while_its_own_problem_is_open():
    loss = Expected("b has no power", 1000, "b", "machine-offline")
    during = replace(LIFE, notices=[OPENED])
    assert is_reported(during, loss)
    assert not is_reported(LIFE, loss)
    assert not is_reported(during, replace(loss, name="c"))
    assert not is_reported(during, replace(loss, code="disk-nearly-full"))
    assert not is_reported(during, Expected("Kubernetes hangs on b", 1200, "b"))


def test_a_sender_that_reaches_nobody_reports_a_loss_only_if_it_is_the_last_machine():
    loss = Expected("b has no power", 1000, "b", "machine-offline")
    alone = replace(LIFE, notices=[replace(OPENED, code="cut-off", subject="a", machine="a")])
    assert is_reported(alone, loss)
    assert not is_reported(replace(alone, machines={**LIFE.machines, "c": SENDER}), loss)


def test_expiring_authorities_are_reported_only_in_their_last_year_and_need_no_end():
    early = replace(OPENED, time=CA_NOTICE_AGE - 1, code=CA_EXPIRING, subject="", machine="")
    due = replace(early, time=CA_NOTICE_AGE + 1)
    assert violated(notices=[OPENED, ENDED, early]) == ["reports_have_a_cause"]
    assert violated(notices=[OPENED, ENDED, due]) == []
    assert open_problems(replace(LIFE, notices=[due])) == []
