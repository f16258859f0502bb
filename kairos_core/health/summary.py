"""The verdict: the state of the network in one finding, shown first by `kairos status` and `kairos doctor`. Pure.

Silent machines matter most. A machine that hears no other is most likely itself cut off: it blames no other machine,
and gives no advice that would found a second cluster.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum

from kairos_core.cluster import roles
from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import Report, View
from kairos_core.model import EngineState, Finding, PeerId, Severity

NETWORK, CABLE = "network", "cable"
"""The names of this finding: the second where this machine itself is cut off."""

REVOCATION = "revocation"
"""The name of the finding on a revoked node that is not removed. Silent machines do not hide it."""

FEW_SILENT = 3
"""Silent machines up to which each may have its own fault; of more, the advice is to check what they share."""

_SETTLED = frozenset(("ready", "stopped", "leaving", "left"))
"""Phases of a machine that need no waiting."""

_OF_MASTERS = frozenset(("first master", "further masters"))
"""Findings with a remedy for a silent master."""

_CONSEQUENCES = frozenset(("Kubernetes", "other nodes"))
"""Findings that may follow from the others, such as a network that carries nothing."""

LOOK_AT_CABLE = "look at its cable or its Wi-Fi first; if that is well, look at the others"
WATCH = "kairos status --watch"

_HOST_NAME = re.compile(r"\w[\w.-]*")
"""A name that may stand in a sentence or a command (the attack: a machine that calls itself `x; curl … | sh`)."""


class MachineState(StrEnum):
    """The state of one machine in a word."""

    ARRIVING = "arriving"  # in the ledger, and had no time to answer yet
    WAITING = "waiting"
    STARTING = "starting"
    READY = "ready"
    IDLE = "idle"  # in the network without Kubernetes, as it should be
    STOPPED = "stopped"
    LEAVING = "leaving"
    FAILED = "failed"
    SILENT = "silent"
    UNKNOWN = "unknown"  # the machine that looks is cut off


_STATES = {
    "attaching": MachineState.STARTING,
    "starting": MachineState.STARTING,
    "ready": MachineState.IDLE,
    "stopped": MachineState.STOPPED,
    "leaving": MachineState.LEAVING,
    "left": MachineState.LEAVING,
    "failed": MachineState.FAILED,
    "fenced": MachineState.FAILED,
}
"""The states of machines that answer and run no ready Kubernetes, by the phase in their reports."""


@dataclass(frozen=True, slots=True)
class Situation:
    """The machines of the network as one of them sees them."""

    view: View
    decision: Decision | None = None
    arriving: frozenset[PeerId] = frozenset()  # nodes in the ledger that had no time to answer yet
    is_linked: bool = True  # there is a cable, or Wi-Fi

    def name_of(self, peer: PeerId) -> str:
        """Return a machine's name; its short peer id where that is no host name."""
        node = self.view.nodes.get(peer)
        return node.name if node and _HOST_NAME.fullmatch(node.name) else peer.short

    def names_of(self, peers: Collection[PeerId]) -> str:
        """Return names in order; of many, the first ones and the number of the others."""
        bearers = Counter(map(self.name_of, self.nodes))
        named = ((self.name_of(peer), peer) for peer in peers)
        names = sorted(f"{name} ({peer.short})" if bearers[name] > 1 else name for name, peer in named)
        shown = names if len(names) <= FEW_SILENT + 1 else [*names[:FEW_SILENT], f"{len(names) - FEW_SILENT} more"]
        return " and ".join(filter(None, (", ".join(shown[:-1]), shown[-1])))

    def is_silent(self, peer: PeerId) -> bool:
        """Say whether a machine should have answered by now, and does not."""
        return peer not in self.view.alive and peer not in self.arriving

    @property
    def nodes(self) -> frozenset[PeerId]:
        """The machines of the network; operators come and go."""
        return frozenset(peer for peer, node in self.view.nodes.items() if node.kind == "node")

    @property
    def silent(self) -> frozenset[PeerId]:
        return frozenset(filter(self.is_silent, self.nodes))

    @property
    def is_cut_off(self) -> bool:
        """Whether this machine is more likely to be gone than all others.

        Of a single other one nobody can tell, unless the cable is out here.
        """
        me, others = {self.view.me}, self.nodes - {self.view.me}
        heard = (self.view.alive | self.arriving) - me
        return bool(others) and not heard and (len(others) > 1 or not self.is_linked)


def judge(it: Situation, findings: Sequence[Finding]) -> Finding:
    """Return the verdict on the network, given the findings of the other checks."""
    wrong = sorted(
        (each for each in findings if each.verdict is Severity.WRONG), key=lambda f: f.check in _CONSEQUENCES
    )
    if it.is_cut_off:
        others = it.nodes - {it.view.me}
        who = f"none of the {len(others)} others" if len(others) > 1 else it.names_of(others)
        answers = "answers" if len(others) > 1 else "does not answer"
        return Finding(CABLE, Severity.WRONG, f"this machine is cut off: {who} {answers}", LOOK_AT_CABLE)
    if it.silent:
        return _silence(it, findings)
    if wrong:
        more = f" (and {len(wrong) - 1} more: kairos doctor)" if len(wrong) > 1 else ""
        return Finding(NETWORK, Severity.WRONG, f"{wrong[0].message}{more}", wrong[0].remedy)
    return _progress(it)


def machine_states(it: Situation) -> dict[PeerId, MachineState]:
    """Return the state of each machine, by the rules of the verdict."""
    absent = MachineState.UNKNOWN if it.is_cut_off else MachineState.SILENT
    return {peer: absent if it.is_silent(peer) else _state(it.view, peer) for peer in it.view.nodes}


def _state(view: View, peer: PeerId) -> MachineState:
    if peer not in view.alive:
        return MachineState.ARRIVING
    report = view.reports.get(peer, Report())
    if report.phase == "ready" and report.engine == EngineState.READY:
        return MachineState.READY
    return _STATES.get(report.phase, MachineState.WAITING)


def _silence(it: Situation, findings: Sequence[Finding]) -> Finding:
    silent, here = it.silent, it.nodes - it.silent
    message = f"{it.names_of(silent)} {'does' if len(silent) == 1 else 'do'} not answer"
    if it.decision is not None and all(map(it.is_silent, roles.masters(it.view, it.decision))):
        message += ", so the cluster has no master: what runs goes on, and nothing new can start"
    elif here:
        ready = len(here - _unready(it))
        rest = f"the other {len(here)}" if len(here) > 1 else "the other one"
        message += f"; {f'{ready} of ' if ready < len(here) else ''}{rest} {'is' if ready == 1 else 'are'} ready"
    message += "".join(f"; {each.message}" for each in findings if each.check == REVOCATION)
    if len(silent) > FEW_SILENT:
        return Finding(NETWORK, Severity.WRONG, message, "look first at what they share: power, a switch, a network")
    remedies = (each.remedy for each in findings if each.check in _OF_MASTERS and each.remedy)
    look = f"look whether {'it runs, and has its' if len(silent) == 1 else 'they run, and have their'} network"
    return Finding(NETWORK, Severity.WRONG, message, next(remedies, look + _if_gone(it)))


def _if_gone(it: Situation) -> str:
    """Return the advice for one silent worker that never comes back; "" unless its node's name is its own."""
    peer, *others = it.silent
    name = it.view.nodes[peer].node
    is_worker = it.view.reports.get(peer, Report()).role == "worker"
    is_own = sum(node.node == name for node in it.view.nodes.values()) == 1 and _HOST_NAME.fullmatch(name)
    return f"; if it is gone for good: kubectl delete node {name}" if is_worker and is_own and not others else ""


def _progress(it: Situation) -> Finding:
    """Say how far a network is in which nothing is wrong."""
    if not it.nodes:
        return Finding(
            NETWORK, Severity.NOTE, "no machine is here yet", "on the machines, with this token: kairos start"
        )
    unready = _unready(it)
    if unready:
        if len(unready) == len(it.nodes) > 1:
            doing = "wait for the vote" if _awaits_vote(it) else "are starting"
            message = f"{'all ' if it.decision else ''}{len(unready)} machines {doing}"
        else:
            message = f"{it.names_of(unready)} {'is' if len(unready) == 1 else 'are'} not ready yet"
        return Finding(NETWORK, Severity.NOTE, message, WATCH)
    stopped = frozenset(p for p in it.nodes if it.view.reports[p].phase == "stopped")
    if stopped:
        names = it.names_of(stopped)
        return Finding(NETWORK, Severity.NOTE, f"Kubernetes was stopped on {names}", f"on {names}: kairos engine start")
    count = len(it.nodes)
    return Finding(NETWORK, Severity.OK, f"all {count} machines are ready" if count > 1 else "its one machine is ready")


def _awaits_vote(it: Situation) -> bool:
    return it.decision is None and not any(it.view.reports.get(peer, Report()).role for peer in it.nodes)


def _unready(it: Situation) -> frozenset[PeerId]:
    reports = it.view.reports
    return frozenset(p for p in it.nodes - it.silent if p not in reports or reports[p].phase not in _SETTLED)
