"""Combines a sender's findings, the status, and the reports of other machines into one list of problems. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from kairos_core.model import Cause, Command, FindingKind, Remedy
from kairos_notify.problems import CUT_OFF, Key, Problem, read_problem
from kairos_notify.reports import problems_in, texts_in

MAX_REPORTERS = 50
"""Machines whose reports are read. A message has no room for more."""

_CHECK_POWER = "check that it is running and connected to the network"
_NO_MASTER = "; the cluster has no master, so no new pods can start"

_OFFLINE = FindingKind("machine-offline", cause=Cause.NONE)
_CUT_OFF = FindingKind("cut-off", cause=Cause.NONE)
_NOT_READY = FindingKind("machine-not-ready", delay=900, cause=Cause.ANY_PROBLEM)


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """A machine of the cluster. `state` is that of the status."""

    peer: str
    name: str
    state: str = "ready"
    message: str = ""
    is_in_maintenance: bool = False
    is_master: bool = False
    is_in_summary: bool = True  # false if only an open problem remembers it, as for a master that was replaced

    @property
    def is_online(self) -> bool:
        return self.state not in ("silent", "unknown", "arriving", "removed")


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """All that one sender knows at one moment. Machines are given by their peer ID."""

    me: str
    summary: Mapping[str, Any]  # the first finding of the doctor
    problems: Sequence[Problem] = ()  # from its other findings
    machines: Mapping[str, Machine]
    reports: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    senders: Collection[str] = ()  # the live ones
    is_busy: bool = False  # a rollout, a restore or a move is in progress


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The problems at one moment, and what cannot be judged."""

    problems: Mapping[Key, Problem] = field(default_factory=dict)
    machines: Mapping[str, Machine] = field(default_factory=dict)
    seen_elsewhere: Collection[str] = ()  # the digests of the problems that other senders see
    is_cut_off: bool = False
    is_busy: bool = False
    lacks_master: bool = False

    def is_unknown(self, problem: Problem) -> bool:
        """Return True if a problem that is not listed may still exist."""
        if self.is_cut_off:
            return True
        if not problem.peer:  # masters publish most of the cluster's findings
            return self.lacks_master or problem.digest in self.seen_elsewhere
        machine = self.machines.get(problem.peer)
        if machine is None:
            return False
        is_restarting = machine.is_in_maintenance and machine.state != "ready"
        return not machine.is_online or (problem.code == _NOT_READY.code and is_restarting)


def sample_of(view: View) -> Sample:
    """Return the problems that a sender sees."""
    if view.summary["code"] == CUT_OFF:
        return _while_cut_off(view)
    masters = {each.name: each.state for each in view.machines.values() if each.is_master}
    lacks_master = bool(masters) and "ready" not in masters.values()
    problems: dict[Key, Problem] = {}
    for each in (*_of_machines(view), *_of_doctors(view)):
        stops_cluster = lacks_master and each.subject in masters and each.kind.cause is Cause.ANY_PROBLEM
        problems.setdefault(each.key, replace(each, message=each.message + _NO_MASTER) if stops_cluster else each)
    others = (view.reports.get(peer, {}) for peer in view.senders if peer != view.me)
    return Sample(
        problems=problems,
        machines=view.machines,
        seen_elsewhere={digest for entry in others for digest in texts_in(entry, "sees")},
        is_busy=view.is_busy or any(each.is_in_maintenance for each in view.machines.values()),
        lacks_master=lacks_master,
    )


def _while_cut_off(view: View) -> Sample:
    """Return the problems that a sender can judge alone. Only a ready master still knows the state of the cluster."""
    me = view.machines[view.me]
    knows_cluster = me.is_master and me.state == "ready"
    problems = [_of_machine(me, _CUT_OFF, f"{me.name}: {view.summary['message']}", view.summary["remedy"])]
    problems += [each for each in _of_doctors(view) if knows_cluster or each.peer == me.peer or each.subject == me.name]
    return Sample(problems={each.key: each for each in problems}, machines=view.machines, is_cut_off=True)


def _offline(machine: Machine, summary: Mapping[str, Any]) -> Problem:
    """Describe a lost machine with the health summary, which knows the effect of all losses together."""
    if machine.is_in_summary and summary["code"] == "machines-offline":
        return _of_machine(machine, _OFFLINE, summary["message"], summary["remedy"])
    if_lost = "; a removal gives up its local volumes, so only if it is permanently lost: "
    remedy = Remedy(_CHECK_POWER, if_lost, Command(f"kairos node remove {machine.peer[-8:]}"))
    return _of_machine(machine, _OFFLINE, f"{machine.name} does not answer", remedy)


def _of_machines(view: View) -> Iterator[Problem]:
    for each in view.machines.values():
        if each.state == "silent":
            yield _offline(each, view.summary)
        # A rollout limits each start itself, and reports a failure. Several slow starts in a row must not add up.
        if each.state in ("waiting", "starting") and not each.is_in_maintenance:
            remedy = Command(f"kairos doctor {each.name}")
            yield _of_machine(each, _NOT_READY, f"Kubernetes is not ready on {each.name}: {each.message}", remedy)


def _of_machine(machine: Machine, kind: FindingKind, message: str, remedy: str) -> Problem:
    problem = read_problem(kind.code, machine.name, message, remedy)
    return replace(problem, peer=machine.peer, machine=machine.name, declared=kind)


def _of_doctors(view: View) -> Iterator[Problem]:
    """Yield this sender's problems, then those of the other senders, and then those of the other machines."""
    online = sorted(peer for peer in view.reports if peer in view.machines and view.machines[peer].is_online)
    reporters = [peer for peer in online if peer != view.me and view.reports[peer].get("problems")]
    reporters.sort(key=lambda peer: peer not in view.senders)
    found = {view.me: view.problems} | {peer: problems_in(view.reports[peer]) for peer in reporters[:MAX_REPORTERS]}
    shared = set()
    for peer, problems in found.items():
        machine = view.machines[peer]
        is_sender = peer == view.me or peer in view.senders
        for each in problems:
            if is_sender and not each.is_of_one_machine:
                # A sender knows the URL, so it could write any message anyway.
                shared.add(each.key)
                yield each
            elif each.key not in shared:
                yield replace(each, peer=peer, machine=machine.name, message=f"{machine.name} reports: {each.message}")
