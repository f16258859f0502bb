"""Describes a rollout for people: its status, what it is waiting for, and each machine's step. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from kairos_core import Finding, PeerId, Severity
from kairos_core.model import READY_TIMEOUT, Cause, Command, FindingKind, Remedy
from kairos_fleet.rollout.order import Mode, Order
from kairos_fleet.rollout.state import Phase, Progress, Step, Turn
from kairos_fleet.rollout.view import (
    View,
    changing,
    current_turn,
    departed,
    halt_reason,
    remaining,
    unchanged,
    unprepared,
    without_skipped_masters,
)

SHOWN = 5
"""Machines that a message names."""

_ROLLOUT_HALTED = FindingKind("rollout-halted", delay=300, cause=Cause.NONE)


class Status(StrEnum):
    """The status of a rollout. A complete rollout may still have offline workers, which catch up when they return."""

    RUNNING = "running"
    PAUSED = "paused"
    HALTED = "halted"
    ABORTED = "aborted"
    COMPLETE = "complete"


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """A rollout as the API shows it. `machines` has the `name`, `step` and `reason` of each machine, in sequence.

    `has_completed` stays True if the operator aborts a complete rollout. `can_undo` is True if an undo is possible.
    It `is_waiting` for a master or a backup if its `message` explains a delay that no machine's step shows.
    `skip_command` ends the wait for a worker that is offline in its turn, which is normal for some minutes.
    `pending` names the offline machines that a complete rollout still changes when they return. `missed` counts
    those that were removed instead.
    """

    kind: str
    id: str
    attempt: int
    title: str
    time: int
    status: Status
    message: str
    machines: list[dict[str, str]]
    has_completed: bool = False
    can_undo: bool = False
    is_waiting: bool = False
    skip_command: str = ""
    pending: list[str] = field(default_factory=list)
    missed: int = 0


class _State(NamedTuple):
    status: Status
    message: str
    is_waiting: bool = False
    skip_command: str = ""


def verb_for(order: Order) -> str:
    """Return the word for a machine's turn in a restart, such as "rebooting", or "" for another kind of rollout."""
    if order.kind != "restart":
        return ""
    return "rebooting" if order.target.get("what") == "machine" else "restarting"


def retry_advice(summary: Summary) -> str:
    """Return advice on how to go on after a failure. A wrong setting would only fail again."""
    resume = Remedy("fix the cause, then run: ", Command(f"kairos rollout resume {summary.kind}"))
    if summary.kind == "settings":
        return Remedy("if a setting is wrong, correct the file and apply it again. Otherwise ", resume)
    return resume


def halt_advice(summary: Summary) -> str:
    """Return the sentences that a command prints about a halted rollout."""
    retry = retry_advice(summary)
    return f"{retry[0].upper()}{retry[1:]}. {exit_advice(summary)}"


def pending_advice(summary: Summary) -> str:
    """Return the sentences that a command prints about a rollout that waits for offline machines."""
    return f"Each takes its turn when it returns. To cancel that: kairos rollout abort {summary.kind}"


def step_name(order: Order, step: str) -> str:
    """Return a machine's step for people."""
    return (verb_for(order) or step) if step == Step.APPLYING else step


def exit_advice(summary: Summary) -> str:
    """Return advice on how to end a halted rollout: undo it if possible, otherwise abort it.

    Only an undo gives all machines the same state again.
    """
    if summary.can_undo:
        cost = _COST_OF_UNDO.get(summary.kind, "")
        return Remedy(f"To undo the change{cost}: ", Command(f"kairos rollout undo {summary.kind}"))
    return Remedy("To give up: ", Command(f"kairos rollout abort {summary.kind}"))


_COST_OF_UNDO = {"kubernetes": " (for a new minor version, by a restore that loses later changes)"}


def summarize(view: View, order: Order) -> Summary:
    """Describe one rollout."""
    turn = current_turn(view, order)
    late = sorted(peer for peer in view.names if order.applies_to(peer) and view.progress(peer, order))
    behind = unchanged(view, order)
    rows = [_row(view, order, peer, turn) for peer in dict.fromkeys((*view.planned(order), *behind, *late))]
    status, message, is_waiting, skip_command = _status(view, order, turn)
    is_done = all(view.step(peer, order) is Step.DONE for peer in view.planned(order))
    return Summary(
        kind=order.kind,
        id=order.id,
        attempt=order.attempt,
        title=order.title,
        time=order.time,
        status=status,
        message=message,
        machines=rows,
        has_completed=order.has_completed or status is Status.COMPLETE or (status is Status.ABORTED and is_done),
        can_undo=order.previous not in (None, order.target),
        is_waiting=is_waiting,
        skip_command=skip_command,
        pending=list(map(view.name, behind)) if status is Status.COMPLETE else [],
        missed=len(departed(view, order)),
    )


def findings(summaries: Sequence[Summary]) -> Iterator[Finding]:
    """Yield a finding for each halted rollout, and for each machine that failed to catch up with a rollout later."""
    for each in summaries:
        failed = [row for row in each.machines if row["step"] == Step.FAILED]
        resume = retry_advice(each)
        if each.status is Status.HALTED:
            advice = Remedy(resume, ". ", exit_advice(each))
            yield Finding(
                "rollout",
                Severity.WRONG,
                f"the rollout '{each.title}' has halted: {each.message}",
                advice,
                kind=_ROLLOUT_HALTED,
                subject=each.kind,
            )
        elif failed and each.status is not Status.ABORTED:
            message = f"{failed[0]['name']} did not follow the rollout '{each.title}': {failed[0]['reason']}"
            yield Finding(
                "rollout",
                Severity.NOTE,
                message,
                resume,
                code="rollout-not-followed",
                subject=f"{failed[0]['name']} {each.kind}",
            )


def cordon_findings(view: View) -> Iterator[Finding]:
    """Yield a finding if a master has failed to uncordon a node after a rollout."""
    if cordons := _failed_uncordons(view):
        remedy = "fix the cause, such as an admission webhook that is down. The master tries again by itself"
        yield Finding(
            "rollout", Severity.WRONG, f"after a rollout, {cordons[0].reason}", remedy, code="uncordon-failed"
        )


def _failed_uncordons(view: View) -> list[Progress]:
    states = (view.states[peer] for peer in sorted(view.masters & view.alive & view.states.keys()))
    return [each.cordon for each in states if each.cordon]


def _row(view: View, order: Order, peer: PeerId, turn: Turn | None) -> dict[str, str]:
    progress = view.progress(peer, order)
    step = progress.step.value if progress else "waiting"
    is_next = turn and turn.phase in (Phase.CHECK, Phase.APPLY) and step == Step.PREPARED and peer in view.alive
    if turn and peer in turn.drained and (turn.phase is Phase.DRAIN or is_next):
        step = "draining"
    elif peer not in view.alive and step in ("waiting", Step.PREPARING, Step.PREPARED):
        step = "offline"
    return {"name": view.name(peer), "step": step, "reason": progress.reason if progress else ""}


def _status(view: View, order: Order, turn: Turn | None) -> _State:
    if order.mode is Mode.ABORTED:
        busy = list_names(view, changing(view, order))
        return _State(Status.ABORTED, "no further machine will change" + (f"; still finishing: {busy}" if busy else ""))
    if turn is not None:  # a pause or a halt takes effect after the turn
        return _activity(view, order, turn)
    if reason := halt_reason(view, order):
        return _State(Status.HALTED, reason)
    if not remaining(view, order):
        return _final_status(view, order)
    if order.mode is Mode.PAUSED:
        return _State(Status.PAUSED, "continue with: kairos rollout resume")
    return _obstacle(view, order)


def _final_status(view: View, order: Order) -> _State:
    if cordon := next((each for each in _failed_uncordons(view) if each.id == order.id), None):
        return _State(Status.RUNNING, f"waiting for a new attempt, because {cordon.reason}", is_waiting=True)
    if offline := unchanged(view, order):
        return _State(Status.COMPLETE, f"offline, and so not changed yet: {list_names(view, offline)}")
    if not (missed := len(departed(view, order))):
        return _State(Status.COMPLETE, "")
    has_never_run = missed == len(order.positions) and not order.is_lasting
    message = "1 machine was removed before its turn" if missed == 1 else f"{missed} were removed before their turns"
    return _State(Status.ABORTED if has_never_run else Status.COMPLETE, message)


_ACTIVITY = {
    Phase.BACKUP: "taking a backup",
    Phase.DRAIN: "draining {}",
    Phase.CHECK: "{verb} {}",
    Phase.APPLY: f"{{verb}} {{}}, and waiting at most {READY_TIMEOUT / 60:.0f} min for Kubernetes to be ready there",
    Phase.UNCORDON: "uncordoning {}",
    Phase.LOCAL: "restarting {}",
}


def _activity(view: View, order: Order, turn: Turn) -> _State:
    away = (view.masters & view.states.keys()) - view.alive - set(turn.machines)
    if any(view.states[peer].turn is turn for peer in away):
        return _obstacle(view, order)
    verb = verb_for(order) or "changing"
    if turn.machines and all(view.step(peer, order) is Step.REVERTING for peer in turn.machines):
        verb = "reverting"
    lost = [peer for peer in turn.machines if peer not in view.alive and peer not in view.masters]
    if lost and turn.phase is Phase.APPLY:
        is_unique = list(view.names.values()).count(view.name(lost[0])) == 1
        machine = view.name(lost[0]) if is_unique else lost[0].short
        message = f"{verb} {list_names(view, lost)}" + ("" if verb == "rebooting" else " (offline)")
        return _State(Status.RUNNING, message, skip_command=f"kairos rollout resume --skip {machine}")
    message = _ACTIVITY[turn.phase].format(list_names(view, turn.machines) or "the nodes", verb=verb)
    return _State(Status.RUNNING, message, is_waiting=turn.phase is Phase.BACKUP)


def _obstacle(view: View, order: Order) -> _State:
    masters = without_skipped_masters(view, order, remaining(view, order)[:1]).masters
    if offline := sorted(masters - view.alive):
        return _State(
            Status.RUNNING, f"waiting for a master that is offline: {list_names(view, offline)}", is_waiting=True
        )
    if waiting := unprepared(view, order):
        return _State(Status.RUNNING, f"preparing {list_names(view, waiting)}")
    unready = [peer for peer in sorted(masters) if peer not in view.states or not view.states[peer].is_ready]
    if unready:
        return _State(
            Status.RUNNING, f"waiting until Kubernetes is ready on {list_names(view, unready)}", is_waiting=True
        )
    return _State(Status.RUNNING, "waiting for the next turn")


def list_names(view: View, peers: Sequence[PeerId]) -> str:
    """Return the names of the first few machines, and the number of the others."""
    more = f" and {len(peers) - SHOWN} more" if len(peers) > SHOWN else ""
    return ", ".join(map(view.name, peers[:SHOWN])) + more
