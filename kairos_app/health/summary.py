"""Summarizes the network's state in one finding, which `kairos status` and `kairos doctor` show first. No I/O.

Unresponsive machines have the highest priority. A machine that reaches no other is probably disconnected itself, so its
summary blames no other machine and gives no advice that would create a second cluster.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum

from kairos_core.cluster.view import Report, View
from kairos_core.health.situation import FEW_SILENT, Situation
from kairos_core.model import EngineState, Finding, PeerId, Role, Severity

NETWORK, CABLE = "network", "cable"
"""The `check` names of the summary. The second is used when this machine itself is disconnected."""

REVOCATION = "revocation"
"""The `check` name for a revoked node that is not removed yet. It is shown even if machines are unresponsive."""

_NO_MASTER = ", so the cluster has no master: running pods continue, but no new ones can start"

_OF_MASTERS = frozenset(("first master", "further masters"))
"""The checks whose remedy covers an unresponsive master."""

_CONSEQUENCES = frozenset(("Kubernetes", "other nodes"))
"""The checks whose failure may be caused by another problem, such as a network that passes no traffic."""

LOOK_AT_CABLE = "check its cable or Wi-Fi first; if that works, check the other machines"
WATCH = "kairos status --watch"
_WAIT_FOR_RESTART = "wait a few minutes. If there is still no answer, check the power and the network connection"


class MachineState(StrEnum):
    """The state of a machine. The status, the dashboard, the API and the metrics share this definition of "ready"."""

    ARRIVING = "arriving"  # in the ledger, but has not had time to answer yet
    WAITING = "waiting"
    STARTING = "starting"
    READY = "ready"
    NO_MASTER = "no-master"  # a worker whose Kubernetes runs, while no master serves the Kubernetes API
    IDLE = "idle"  # in the network, and configured without Kubernetes
    STOPPED = "stopped"
    LEAVING = "leaving"
    FAILED = "failed"
    SILENT = "silent"
    REMOVED = "removed"  # offline, and replaced as a master or deleted from Kubernetes
    UNKNOWN = "unknown"  # this machine is disconnected, so it cannot tell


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
"""The state for each reported phase, for machines that answer but have no ready Kubernetes."""


def judge(it: Situation, findings: Sequence[Finding]) -> Finding:
    """Return the summary of the network, given the findings of the other checks."""
    wrong = sorted(
        (each for each in findings if each.verdict is Severity.WRONG), key=lambda f: f.check in _CONSEQUENCES
    )
    if it.is_cut_off:
        others = it.nodes - {it.view.me}
        who = f"none of the {len(others)} others" if len(others) > 1 else it.names_of(others)
        answers = "answers" if len(others) > 1 else "does not answer"
        return Finding(
            CABLE, Severity.WRONG, f"this machine is cut off from the network: {who} {answers}", LOOK_AT_CABLE
        )
    if it.silent:
        return _silence(it, findings)
    if wrong:
        more = f" (and {len(wrong) - 1} more: kairos doctor)" if len(wrong) > 1 else ""
        return Finding(NETWORK, Severity.WRONG, f"{wrong[0].message}{more}", wrong[0].remedy)
    return _progress(it)


def left_out(it: Situation, findings: Iterable[Finding]) -> list[Finding]:
    """Return the problems that the summary omits because a worker is offline, which may last for months."""
    is_about_workers = it.silent and not it.is_cut_off and not it.lacks_master
    return [each for each in findings if each.verdict is Severity.WRONG] if is_about_workers else []


def as_warning(finding: Finding) -> str:
    """Return a finding as an entry of the status' warnings."""
    return f"{finding.message}. To fix it: {finding.remedy}" if finding.remedy else finding.message


def machine_states(it: Situation) -> dict[PeerId, MachineState]:
    """Return the state of each machine. This is the only definition of "ready"."""
    is_cut_off = it.is_cut_off
    absent = MachineState.UNKNOWN if is_cut_off else MachineState.SILENT
    unserved = MachineState.UNKNOWN if is_cut_off else MachineState.NO_MASTER
    running = unserved if it.lacks_master else MachineState.READY
    states = {peer: absent if it.is_silent(peer) else _state(it.view, peer, running) for peer in it.view.nodes}
    if it.lacks_master and _has_lost_master(it, states):
        # A worker's Kubernetes reports that it is starting for as long as it cannot reach an API server.
        starting = (peer for peer, state in states.items() if state is MachineState.STARTING)
        states |= dict.fromkeys([peer for peer in starting if _runs_as_worker(it.view, peer)], unserved)
    return states | dict.fromkeys(it.removed & states.keys(), MachineState.REMOVED)


def _has_lost_master(it: Situation, states: Mapping[PeerId, MachineState]) -> bool:
    """Return True if a master is down, and not just starting."""
    down = (MachineState.SILENT, MachineState.UNKNOWN, MachineState.STOPPED, MachineState.FAILED)
    return any(states.get(peer, MachineState.SILENT) in down for peer in it.masters)


def _runs_as_worker(view: View, peer: PeerId) -> bool:
    report = view.reports.get(peer, Report())
    return (report.role, report.engine) == (Role.WORKER, EngineState.STARTING)


def current_engine(reported: str, state: MachineState) -> str:
    """Return a machine's last reported Kubernetes state, or "unknown" if the report is outdated or contradicted."""
    is_offline = state in (MachineState.ARRIVING, MachineState.SILENT, MachineState.REMOVED, MachineState.UNKNOWN)
    is_disproved = reported == EngineState.READY and state is not MachineState.READY
    return "unknown" if reported and (is_offline or is_disproved) else reported


def _state(view: View, peer: PeerId, running: MachineState) -> MachineState:
    """Return the state of a machine that is not considered offline: `running` if it reports Kubernetes as ready."""
    if peer not in view.alive:
        return MachineState.ARRIVING
    report = view.reports.get(peer, Report())
    if report.phase == "ready" and report.engine == EngineState.READY:
        return running
    return _STATES.get(report.phase, MachineState.WAITING)


def _by_state(it: Situation) -> defaultdict[MachineState, set[PeerId]]:
    """Group the machines by state. A machine that is configured without Kubernetes counts as ready."""
    states = machine_states(it)
    groups = defaultdict[MachineState, set[PeerId]](set)
    for peer in it.nodes:
        groups[MachineState.READY if states[peer] is MachineState.IDLE else states[peer]].add(peer)
    return groups


def _silence(it: Situation, findings: Sequence[Finding]) -> Finding:
    silent = it.silent
    here = it.nodes - it.silent
    message = f"{it.names_of(silent)} {'does' if len(silent) == 1 else 'do'} not answer"
    if is_planned := it.is_in_maintenance(silent):
        message += " during a planned restart"
    elif it.lacks_master and (it.masters & silent or not it.masters):
        message += _NO_MASTER
    elif here:
        ready = len(_by_state(it)[MachineState.READY])
        rest = f"the other {len(here)}" if len(here) > 1 else "the other one"
        if ready:
            message += f"; {f'{ready} of ' if ready < len(here) else ''}{rest} {'is' if ready == 1 else 'are'} ready"
        else:
            message += f"; {rest} {'are' if len(here) > 1 else 'is'} not ready"
    message += "".join(f"; {each.message}" for each in findings if each.check == REVOCATION)
    if is_planned:  # still a failure, because the machine may never return
        return Finding(NETWORK, Severity.WRONG, message, _WAIT_FOR_RESTART)
    if advice := next(filter(None, map(it.replacement_advice, sorted(silent)[:FEW_SILENT])), ""):
        return Finding(NETWORK, Severity.WRONG, message, advice)
    if len(silent) > FEW_SILENT:
        return Finding(
            NETWORK,
            Severity.WRONG,
            message,
            "first check what the unreachable machines share: power, a switch, a network",
        )
    remedies = (each.remedy for each in findings if each.check in _OF_MASTERS and each.remedy and silent & it.masters)
    advice = f"check that {'it is' if len(silent) == 1 else 'they are'} running and connected to the network"
    return Finding(NETWORK, Severity.WRONG, message, next(remedies, advice + _if_gone(it)))


def _if_gone(it: Situation) -> str:
    """Return advice on how to remove the one unresponsive worker, or "" in any other case."""
    peer, *others = it.silent
    if others or it.view.reports.get(peer, Report()).role != Role.WORKER:
        return ""
    name = it.name_of(peer)
    is_unique = sum(node.name == name for node in it.view.nodes.values()) == 1
    return f"; if it is permanently lost: kairos node remove {name if is_unique else peer.short}"


def _progress(it: Situation) -> Finding:
    """Summarize the startup progress of a network that has no problems."""
    if not it.nodes:
        return Finding(
            NETWORK,
            Severity.NOTE,
            "no machine has joined the network yet",
            "on each machine, with the same network token, run: kairos start",
        )
    groups = _by_state(it)
    stopped, leaving, unserved = (groups[MachineState(state)] for state in ("stopped", "leaving", "no-master"))
    effect = _NO_MASTER if unserved and not it.is_in_maintenance(it.masters) else ""
    if unready := it.nodes - groups[MachineState.READY] - stopped - leaving - unserved:
        if len(unready) == len(it.nodes) > 1:
            doing = "are waiting for the election" if _awaits_vote(it) else "are starting"
            message = f"{'all ' if it.decision else ''}{len(unready)} machines {doing}"
        else:
            message = f"{it.names_of(unready)} {'is' if len(unready) == 1 else 'are'} not ready yet"
        if not stopped or not it.masters or not it.masters <= stopped:  # otherwise the others wait for those masters
            return Finding(NETWORK, Severity.NOTE, message + (effect if it.masters <= unready else ""), WATCH)
    if stopped:
        names = it.names_of(stopped)
        message = f"Kubernetes was stopped on {names}{_NO_MASTER if it.lacks_master else ''}"
        return Finding(NETWORK, Severity.NOTE, message, f"on {names}: kairos engine start")
    if leaving:
        message = f"{it.names_of(leaving)} {'is' if len(leaving) == 1 else 'are'} leaving{effect}"
        return Finding(NETWORK, Severity.NOTE, message, WATCH)
    if unserved:
        return Finding(NETWORK, Severity.NOTE, f"no master has answered yet{effect}", WATCH)
    message = f"all {len(it.nodes)} machines are ready" if len(it.nodes) > 1 else "the only machine is ready"
    return Finding(NETWORK, Severity.OK, message)


def _awaits_vote(it: Situation) -> bool:
    return it.decision is None and not any(it.view.reports.get(peer, Report()).role for peer in it.nodes)
