"""Summarizes the network's state in one finding, which `kairos status` and `kairos doctor` show first. No I/O.

A missing master has the highest priority, and then unresponsive machines. A machine that reaches no other may be
disconnected itself, so its summary blames no other machine and gives no advice that would create a second cluster.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from enum import StrEnum

from kairos_app.health.lost_machines import remove_if_lost
from kairos_app.health.rival_clusters import ONE_CLUSTER
from kairos_core.cluster.view import Phase, Report, View
from kairos_core.health.situation import FEW_SILENT, Situation
from kairos_core.model import Cause, Command, EngineState, Finding, PeerId, Remedy, Role, Severity

__all__ = ["MachineState"]

NETWORK = "network"
"""The `check` name of the summary."""

CABLE = "cable"
"""The `check` name of the summary while this machine reaches no other."""

REVOCATION = "revocation"
"""The `check` name for a revoked node that is not removed yet. It is shown even if machines are unresponsive."""

LIST_OF_MASTERS = "list of masters"
"""The `check` name for a forgotten list of masters. It comes first, because it makes the masters seem lost."""

OUTAGES = "outages"
"""The `check` name for the problems of users' applications. The cluster works, so they do not change the summary."""

LOOK_AT_CABLE = "check its cable or Wi-Fi first; if that works, check the other machines"
LOOK_AT_POWER = "check the power and network of the machines, and the cable or Wi-Fi of this one"
WATCH = Command("kairos status --watch")
_WAIT_FOR_RESTART = "wait a few minutes. If there is still no answer, "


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


_STATES: Mapping[str, MachineState] = {
    Phase.ATTACHING: MachineState.STARTING,
    Phase.STARTING: MachineState.STARTING,
    Phase.READY: MachineState.IDLE,
    Phase.STOPPED: MachineState.STOPPED,
    Phase.LEAVING: MachineState.LEAVING,
    Phase.LEFT: MachineState.LEAVING,
    Phase.FAILED: MachineState.FAILED,
    Phase.FENCED: MachineState.FAILED,
}
"""The state for each reported phase, for machines that answer but have no ready Kubernetes."""


def judge(it: Situation, findings: Sequence[Finding]) -> Finding:
    """Return the summary of the network, given the findings of the other checks."""
    if it.is_cut_off:
        return _cut_off(it)
    for each in findings:
        if each.check == LIST_OF_MASTERS and (it.lacks_master or not it.silent):
            return replace(each, check=NETWORK)
    if it.silent:
        return _silence(it, findings)
    wrong = _problems_of_cluster(findings)
    if not wrong:
        return _progress(it)
    first = _without_master(it, wrong) if _awaits_master(it) else _most_fundamental(wrong)
    more = len(wrong) - any(_is_same(first, each) for each in wrong)
    message = f"{first.message} (and {more} more: kairos doctor)" if more else first.message
    return replace(first, check=NETWORK, verdict=Severity.WRONG, message=message)


def _is_same(first: Finding, second: Finding) -> bool:
    return (first.check, first.code, first.subject) == (second.check, second.code, second.subject)


def _most_fundamental(problems: Iterable[Finding]) -> Finding:
    return min(problems, key=lambda each: _has_cause(each, Cause.ANY_PROBLEM))


def _awaits_master(it: Situation) -> bool:
    """Return True if all masters answer, but none serves the Kubernetes API, and that was not planned."""
    is_planned = it.is_in_maintenance(it.masters) or bool(it.decision and it.decision.is_paused)
    return it.lacks_master and bool(it.masters) and it.masters <= it.view.alive and not is_planned


def _without_master(it: Situation, problems: Sequence[Finding]) -> Finding:
    """Say that the cluster has no master, and why. No problem with another subject is worse."""
    states = machine_states(it)
    if stopped := {peer for peer in it.masters if states.get(peer) is MachineState.STOPPED}:
        return _stopped(it, stopped)
    if causes := [each for each in problems if _concerns_master(it, each)]:
        cause = _most_fundamental(causes)
        return replace(cause, message=f"{cause.message.rstrip('.')}; the cluster has no master")
    message = f"{it.names_of(it.masters)} {_is_or_are(len(it.masters))} not ready yet{_no_master(it)}"
    return Finding(NETWORK, Severity.NOTE, message, Command("kairos doctor"), code="machines-starting")


def _no_master(it: Situation) -> str:
    """Return the end of a sentence that says why no master serves."""
    if it.was_never_ready:
        return ", and the cluster has never had a ready master"
    return ", so the cluster has no master: running pods continue, but no new ones can start"


def _concerns_master(it: Situation, problem: Finding) -> bool:
    """Return True if a problem may be the reason why no master serves."""
    if problem.check == ONE_CLUSTER or problem.subject in map(it.name_of, it.masters):
        return True
    is_of_this_machine = problem.kind is not None and problem.kind.is_per_machine
    return is_of_this_machine and it.view.me in it.masters


def judge_from_bridge(it: Situation, findings: Sequence[Finding]) -> Finding:
    """Return the summary for a bridge that expects a cluster. A new bridge knows no machine of one without power."""
    summary = judge(it, findings)
    if summary.verdict is Severity.WRONG or it.nodes & it.view.alive:
        return summary
    remedy = Remedy(
        "check the machines' power and network, and this computer's network. If the cluster is new, run on each "
        "machine: ",
        Command("kairos start"),
    )
    return Finding(NETWORK, Severity.WRONG, "no machine answers", remedy, code="no-machines")


def _has_cause(finding: Finding, cause: Cause) -> bool:
    return finding.kind is not None and finding.kind.cause is cause


def _problems_of_cluster(findings: Iterable[Finding]) -> list[Finding]:
    return [each for each in findings if each.verdict is Severity.WRONG and each.check != OUTAGES]


def _cut_off(it: Situation) -> Finding:
    """Blame this machine only if its link is down. Otherwise the others may as well have lost their power."""
    if it.is_linked:
        message = "no other machine answers" if it.view.me in it.nodes else "no machine answers"
        return Finding(CABLE, Severity.WRONG, message, LOOK_AT_POWER, code="cut-off")
    others = it.nodes - {it.view.me}
    if len(others) > 1:
        silence = f"none of the {len(others)} others answers"
    else:
        silence = f"{it.names_of(others)} does not answer"
    message = f"this machine is cut off from the network: {silence}"
    return Finding(CABLE, Severity.WRONG, message, LOOK_AT_CABLE, code="cut-off")


def left_out(it: Situation, findings: Iterable[Finding]) -> list[Finding]:
    """Return the problems that the summary omits because a machine is offline, which may last for months.

    A lost master explains most problems, but not a second cluster.
    """
    if not it.silent or it.is_cut_off:
        return []
    return [each for each in _problems_of_cluster(findings) if not it.lacks_master or each.check == ONE_CLUSTER]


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
    states |= dict.fromkeys(it.expired, absent)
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
    if report.phase == Phase.READY and report.engine == EngineState.READY:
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
    """Summarize a network in which machines do not answer. A planned restart is wrong too: it may never end."""
    verb = "does" if len(it.silent) == 1 else "do"
    silence = f"{it.names_of(it.silent)} {verb} not answer"
    revoked = "".join(f"; {each.message}" for each in findings if each.check == REVOCATION)
    if _awaits_master(it):
        worst = _without_master(it, _problems_of_cluster(findings))
        return replace(worst, check=NETWORK, verdict=Severity.WRONG, message=f"{worst.message}; {silence}{revoked}")
    message = f"{silence}{_effect_of_silence(it)}{revoked}"
    return Finding(NETWORK, Severity.WRONG, message, _remedy_for_silence(it, findings), code="machines-offline")


def _effect_of_silence(it: Situation) -> str:
    """Return the rest of the sentence "node-3 does not answer"."""
    if it.is_in_maintenance(it.silent):
        return " during a planned restart"
    if it.lacks_master and (it.masters & it.silent or not it.masters):
        return _no_master(it)
    online = len(it.nodes - it.silent)
    if not online:
        return ""
    ready = len(_by_state(it)[MachineState.READY])
    rest = f"the other {online}" if online > 1 else "the other one"
    if not ready:
        return f"; {rest} {_is_or_are(online)} not ready"
    if ready < online:
        return f"; {ready} of {rest} {_is_or_are(ready)} ready"
    return f"; {rest} {_is_or_are(ready)} ready"


def _remedy_for_silence(it: Situation, findings: Sequence[Finding]) -> str:
    silent = it.silent
    for peer in sorted(silent)[:FEW_SILENT]:
        if advice := it.replacement_advice(peer):
            return advice
    about_masters = findings if silent & it.masters else ()
    for_masters = [Remedy.of(each) for each in about_masters if _has_cause(each, Cause.OFFLINE_MASTER)]
    if it.is_in_maintenance(silent):
        check = Remedy("check the power and the network connection", _if_gone(it))
        return Remedy(_WAIT_FOR_RESTART, for_masters[0] if for_masters else check)
    if len(silent) > FEW_SILENT:
        return "first check what the unreachable machines share: power, a switch, a network"
    if for_masters:
        return for_masters[0]
    who = "it is" if len(silent) == 1 else "they are"
    return Remedy(f"check that {who} running and connected to the network", _if_gone(it))


def _if_gone(it: Situation) -> str:
    """Return advice on how to remove the one unresponsive machine. It is "" for a master, and without a cluster."""
    peer, *others = it.silent
    if others or peer in it.masters or not it.masters:
        return ""
    return remove_if_lost(it.unique_name_of(peer))


def _progress(it: Situation) -> Finding:
    """Summarize the startup progress of a network that has no problems."""
    if not it.nodes:
        remedy = Remedy("on each machine, with the same network token, run: ", Command("kairos start"))
        return Finding(NETWORK, Severity.NOTE, "no machine has joined the network yet", remedy, code="no-machines")
    groups = _by_state(it)
    stopped = groups[MachineState.STOPPED]
    leaving = groups[MachineState.LEAVING]
    unserved = groups[MachineState.NO_MASTER]
    unready = it.nodes - groups[MachineState.READY] - stopped - leaving - unserved
    effect = _no_master(it) if unserved and not it.is_in_maintenance(it.masters) else ""
    are_masters_stopped = bool(it.masters) and it.masters <= stopped  # then the others only wait for them
    if unready and not are_masters_stopped:
        message = _describe_unready(it, unready)
        if it.masters <= unready:
            message += effect
        return Finding(NETWORK, Severity.NOTE, message, WATCH, code="machines-starting")
    if stopped:
        return _stopped(it, stopped)
    if leaving:
        message = f"{it.names_of(leaving)} {_is_or_are(len(leaving))} leaving{effect}"
        return Finding(NETWORK, Severity.NOTE, message, WATCH, code="machines-leaving")
    if unserved:
        return Finding(NETWORK, Severity.NOTE, f"no master has answered yet{effect}", WATCH, code="no-master-yet")
    message = f"all {len(it.nodes)} machines are ready" if len(it.nodes) > 1 else "the only machine is ready"
    return Finding(NETWORK, Severity.OK, message)


def _stopped(it: Situation, machines: Collection[PeerId]) -> Finding:
    names = it.names_of(machines)
    message = f"Kubernetes was stopped on {names}"
    if it.lacks_master:
        message += _no_master(it)
    remedy = Remedy(f"on {names}: ", Command("kairos engine start"))
    return Finding(NETWORK, Severity.NOTE, message, remedy, code="machines-stopped")


def _describe_unready(it: Situation, unready: frozenset[PeerId]) -> str:
    if len(unready) == 1 or unready != it.nodes:
        return f"{it.names_of(unready)} {_is_or_are(len(unready))} not ready yet"
    if _awaits_vote(it):
        return f"{len(unready)} machines are waiting for the election"
    if it.decision is None:  # more machines may come
        return f"{len(unready)} machines are starting"
    return f"all {len(unready)} machines are starting"


def _is_or_are(count: int) -> str:
    return "is" if count == 1 else "are"


def _awaits_vote(it: Situation) -> bool:
    return it.decision is None and not any(it.view.reports.get(peer, Report()).role for peer in it.nodes)
