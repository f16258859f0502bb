"""The invariant that every lasting problem is reported, once, and with its end. No I/O.

It compares the messages that a webhook has received with the faults that the test has caused. It uses nothing that
Kairos says about itself.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from kairos_testing.lifecycle.spans import Span
from kairos_testing.lifecycle.years import YEAR

LOSS_TIME = 240.0
"""Seconds after which a lost machine must be reported: the delay of 120, two checks, and a minute to gather others."""

DISK_TIME = 310.0
"""The same for a full disk, which its machine first reports to the senders after two checks."""

REPORT_TIME = 1200.0
"""Seconds after which any fault must be reported, even if another one could be its cause."""

SHORTEST_PROBLEM = 60.0
"""Seconds of faults that can look like a problem of two minutes, since a machine also needs time to boot."""

MEMORY = 600.0
"""Seconds before a message in which its fault must have struck."""

NEWS = 120.0
"""Seconds after the end of a problem in which a sender may not know of that yet."""

CRASH = 15.0
"""Seconds around a delivery in which an outage can keep the other senders from learning of it."""

OFFLINE = "machine-offline"
CUT_OFF = "cut-off"
DISK = "disk-nearly-full"

APPLICATION = "application-outage"
"""The applications of a life have no pods and no ingress controller. So they are down for as long as they exist."""

CA_EXPIRING = "ca-expiring"
"""The CAs of Kubernetes are in their last year. No life replaces them, so this problem has no end."""

CA_NOTICE_AGE = 9 * YEAR
"""The age of a cluster at which that year begins."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Notice:
    """One problem in a message. Machines have the names that the test has given them."""

    time: float
    sender: str
    code: str
    subject: str
    machine: str
    is_open: bool
    text: str = ""

    @property
    def key(self) -> tuple[str, str, str]:
        return self.code, self.subject, self.machine

    def __str__(self) -> str:
        return f'"{self.text}" ({self.code}, from {self.sender})'


@dataclass(frozen=True, slots=True)
class Expected:
    """A fault, and the problem that reports it."""

    fault: str
    since: float
    name: str  # of a machine or a workload
    code: str = ""  # empty: any problem of that machine or workload
    has_ended: Callable[[], bool] = lambda: False  # without the test


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineHistory:
    """The faults that the test has caused on a machine."""

    outages: Sequence[Span] = ()  # it was off, cut off or frozen
    stops: Sequence[Span] = ()  # only its agent was stopped
    full_disks: Sequence[Span] = ()
    lost_disks: Sequence[float] = ()
    as_sender: Sequence[Span] = ()  # it must have known the URL


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """A life until now, in Unix time."""

    notices: Sequence[Notice] = ()
    machines: Mapping[str, MachineHistory] = field(default_factory=dict)
    restarts: Sequence[Span] = ()  # the steps in which agents may have restarted, and begun to count again
    troubles: Sequence[Span] = ()  # the moves with a fault, or in which the operator has left something broken
    resets: Sequence[float] = ()  # each time that the last machine was lost that knew what had been reported
    began: float = 0.0  # before the cluster was formed


def problems_of_reports(history: History) -> list[str]:
    """Return all violations, except for ends that are still to be reported."""
    checks = (lasting_problems_are_reported, problems_are_reported_once, reports_have_a_cause)
    return [f"{check.__name__}: {problem}" for check in checks for problem in check(history)]


def lasting_problems_are_reported(history: History) -> Iterator[str]:
    """A lasting fault has a message, if a sender was undisturbed for long enough."""
    for name, machine in history.machines.items():
        for outage in machine.outages:
            for sender, due in _deadlines(history, outage, LOSS_TIME):
                # A machine that reaches no other one reports only that.
                wanted = [(OFFLINE, name), (CUT_OFF, sender)]
                if not _was_open(history, wanted, Span(outage.start, due)):
                    yield f"{name} was lost for {outage.seconds:.0f} s, and {sender} has not reported that"
                    break
        for fault in machine.full_disks:
            for sender, due in _deadlines(history, fault, DISK_TIME):
                if not _was_open(history, [(DISK, name)], Span(fault.start, due)):
                    yield f"the disk of {name} was full for {fault.seconds:.0f} s, and {sender} has not reported that"
                    break


def _deadlines(history: History, fault: Span, seconds: float) -> Iterator[tuple[str, float]]:
    """Yield each sender that has watched a fault for that long without a break, and when it had done so."""
    for name, machine in history.machines.items():
        for period in machine.as_sender:
            shared = Span(max(period.start, fault.start), min(period.end, fault.end))
            parts = shared.without([*machine.outages, *machine.stops, *history.restarts])
            if part := next((each for each in parts if each.seconds >= seconds), None):
                yield name, part.start + seconds


def _was_open(history: History, wanted: Sequence[tuple[str, str]], span: Span) -> bool:
    """Return True if the owner knew of one of these codes and machines at some moment of a span."""
    notices = [each for each in history.notices if (each.code, each.machine) in wanted]
    before = {each.key: each for each in notices if each.time < span.start}
    during = [each for each in notices if span.start <= each.time <= span.end]
    return any(each.is_open for each in (*before.values(), *during))


def is_reported(history: History, expected: Expected) -> bool:
    """Return True if the owner has a message about a fault, and none about its end."""
    for notice in open_problems(history):
        if expected.code == OFFLINE and notice.code == CUT_OFF and _is_alone(history, notice):
            return True
        is_about_it = expected.name in (notice.machine, notice.subject.rpartition("/")[2])
        if is_about_it and (notice.code == expected.code if expected.code else notice.time > expected.since):
            return True
    return False


def _is_alone(history: History, notice: Notice) -> bool:
    """Return True if all machines but the sender were lost. It then reports only that it reaches none."""
    moment = Span(notice.time - 1, notice.time)
    return all(moment.overlap(each.outages) for name, each in history.machines.items() if name != notice.sender)


def problems_are_reported_once(history: History) -> Iterator[str]:
    """The messages about a problem alternate between its beginning and its end, unless a sender has crashed."""
    last: dict[tuple[str, str, str], Notice] = {}
    for notice in history.notices:
        before = last.get(notice.key)
        last[notice.key] = notice
        if before is None and not notice.is_open:
            yield f"{notice} ends a problem that had no message"
        elif before and before.is_open == notice.is_open and not _may_repeat(history, before, notice):
            yield f"{notice} repeats a message from {before.sender} after {notice.time - before.time:.0f} s"


def _may_repeat(history: History, first: Notice, second: Notice) -> bool:
    if any(first.time < each < second.time for each in history.resets):
        return True
    subject = history.machines.get(first.machine, MachineHistory())
    if any(first.time - MEMORY < each < second.time for each in subject.lost_disks):
        return True  # two machines have had this name
    moment = Span(first.time - CRASH, first.time + CRASH)
    if not second.is_open and _has_sent_while_cut_off(history, moment):
        return True  # once the sides meet, a problem that is open on either one is open
    senders = (history.machines[each.sender] for each in (first, second))
    return any(moment.overlap([*each.outages, *each.stops]) for each in senders)


def _has_sent_while_cut_off(history: History, moment: Span) -> bool:
    """Return True if a sender has delivered a message during an outage of its own that includes a moment."""
    return any(
        moment.overlap([outage]) and Span(notice.time - 1, notice.time).overlap([outage])
        for notice in history.notices
        for outage in history.machines[notice.sender].outages
    )


def reports_have_a_cause(history: History) -> Iterator[str]:
    """Nothing is reported while all is well, as in a rollout. A machine is blamed only for a lasting fault."""
    for notice in history.notices:
        if not notice.is_open or notice.code == APPLICATION:
            continue
        if notice.code == CA_EXPIRING and notice.time > history.began + CA_NOTICE_AGE:
            continue
        if not Span(notice.time - NEWS, notice.time).overlap(history.troubles):
            yield f"{notice} was sent without a fault"
        elif notice.code in (OFFLINE, CUT_OFF, DISK) and not _has_struck(history, notice):
            yield f"{notice} was sent, although that machine had no lasting fault"


def _has_struck(history: History, notice: Notice) -> bool:
    recent = Span(notice.time - MEMORY, notice.time)
    machine = history.machines.get(notice.machine, MachineHistory())
    if notice.code == DISK:
        return recent.overlap(machine.full_disks) >= SHORTEST_PROBLEM
    if any(recent.start < each < recent.end for each in machine.lost_disks):
        return True  # its old identity stays silent until the new one takes over
    # A sender cannot tell whether it is cut off itself, or all others are lost.
    suspects = history.machines.values() if notice.code == CUT_OFF else (machine, history.machines[notice.sender])
    return sum(recent.overlap([*each.outages, *each.stops]) for each in suspects) >= SHORTEST_PROBLEM


def open_problems(history: History) -> list[Notice]:
    """Return the problems whose end has not been reported, if a machine can still know of them."""
    last = {each.key: each for each in history.notices if each.code not in (APPLICATION, CA_EXPIRING)}
    last_reset = max(history.resets, default=0.0)
    return [each for each in last.values() if each.is_open and each.time > last_reset]
