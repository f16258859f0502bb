"""Combines a sender's findings, the status, and the reports of other machines into one list of problems. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from kairos_core.model import Command, Remedy
from kairos_notify.problems import CUT_OFF, NOT_READY, OFFLINE, Key, Problem, read_problem
from kairos_notify.reports import problems_in, texts_in

MAX_REPORTERS = 50
"""Machines whose reports are read. A message has no room for more."""

_CHECK_POWER = "check that it is running and connected to the network"


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """A machine of the cluster. `state` is that of the status."""

    peer: str
    name: str
    state: str = "ready"
    message: str = ""
    is_in_maintenance: bool = False
    is_master: bool = False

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
        return machine is not None and not machine.is_online


def sample_of(view: View) -> Sample:
    """Return the problems that a sender sees."""
    me = view.machines[view.me]
    if view.summary["code"] == CUT_OFF:
        problem = _of_machine(me, CUT_OFF, f"{me.name}: {view.summary['message']}", view.summary["remedy"])
        return Sample(problems={problem.key: problem}, machines=view.machines, is_cut_off=True)
    problems: dict[Key, Problem] = {}
    for each in (*_of_machines(view), *_of_doctors(view)):
        problems.setdefault(each.key, each)
    masters = [each for each in view.machines.values() if each.is_master]
    others = (view.reports.get(peer, {}) for peer in view.senders if peer != view.me)
    return Sample(
        problems=problems,
        machines=view.machines,
        seen_elsewhere={digest for entry in others for digest in texts_in(entry, "sees")},
        is_busy=view.is_busy or any(each.is_in_maintenance for each in view.machines.values()),
        lacks_master=bool(masters) and not any(each.state == "ready" for each in masters),
    )


def _of_machines(view: View) -> Iterator[Problem]:
    silent = [each for each in view.machines.values() if each.state == "silent"]
    is_summarized = view.summary["code"] == "machines-offline"
    # The summary leaves out the machines that have been offline for a day, and the masters that were replaced.
    for each in silent:
        message = f"{each.name} does not answer"
        if is_summarized and len(silent) == 1:
            message = view.summary["message"]
        yield _of_machine(each, OFFLINE, message, view.summary["remedy"] if is_summarized else _CHECK_POWER)
    for each in view.machines.values():
        if each.state in ("waiting", "starting"):
            remedy = Remedy(f"on {each.name}: ", Command("kairos doctor"))
            yield _of_machine(each, NOT_READY, f"Kubernetes is not ready on {each.name}: {each.message}", remedy)


def _of_machine(machine: Machine, code: str, message: str, remedy: str) -> Problem:
    return replace(read_problem(code, machine.name, message, remedy), peer=machine.peer, machine=machine.name)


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
