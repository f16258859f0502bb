"""Decides what one machine does in the rollouts. No I/O.

`decide` returns the machine's next state, `tasks_of` the work for it, and `finish` the state after a task.
The driver saves each state before it publishes it or starts a task, so a crash resumes at the same step.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum

from kairos_core import PeerId
from kairos_fleet.rollout import lock
from kairos_fleet.rollout.order import Mode, Order
from kairos_fleet.rollout.state import MAX_REASON, Phase, Progress, State, Step, Turn
from kairos_fleet.rollout.view import View, failure_among, halt_reason, next_machines, remaining, still_preparing


class Work(StrEnum):
    """The types of rollout tasks. Each machine prepares, applies and reverts; the coordinating master does the rest."""

    PREPARE = "prepare"
    APPLY = "apply"
    REVERT = "revert"
    BACKUP = "backup"
    CORDON = "cordon"  # drain these machines, and uncordon all others that a rollout has cordoned
    WAIT = "wait"  # for these machines; fails after a timeout
    WAIT_FOR_PREPARATION = "wait for preparation"  # of all machines; fails after a timeout


class Need(StrEnum):
    """The work that a rollout requires on one machine. This is the result of the task PREPARE."""

    NOTHING = "nothing"
    TURN = "turn"
    DRAIN = "drain"  # a turn without pods


@dataclass(frozen=True, slots=True)
class Task:
    """A rollout task, which runs for as long as `tasks_of` returns it. Every task is safe to repeat."""

    work: Work
    kind: str = ""
    id: str = ""
    attempt: int = 0
    machines: tuple[PeerId, ...] = ()


def decide(view: View, state: State) -> State:
    """Return this machine's next rollout state. Call this function again until the state stays the same."""
    view = replace(view, states={**view.states, view.me: state})
    for order in view.orders.values():
        state = _follow(view, state, order)
    if view.me not in view.masters:
        return replace(lock.released(state), is_ready=False)
    state = replace(lock.acknowledged(view, state), is_ready=view.is_ready)
    for order in view.orders.values():
        state = _halted(state, order, halt_reason(view, order))
    return _lead(view, state, state.turn) if state.turn else _begin_turn(view, state)


def tasks_of(view: View, state: State) -> frozenset[Task]:
    """Return the tasks that should be running in this state."""
    tasks = set()
    for kind, progress in state.progress.items():
        work = _WORK_OF_STEP.get(progress.step)
        is_wanted = kind in view.orders and view.orders[kind].mode is not Mode.ABORTED
        if work is not None and (work is not Work.PREPARE or is_wanted):
            tasks.add(Task(work, kind, progress.id, progress.attempt))
    if view.me == min(view.masters, default=None):
        view = replace(view, states={**view.states, view.me: state})
        late = (order for order in view.orders.values() if still_preparing(view, order) and _is_running(view, order))
        tasks |= {Task(Work.WAIT_FOR_PREPARATION, order.kind, order.id, order.attempt) for order in late}
    if turn := state.turn:
        others = tuple(peer for peer in turn.machines if peer != view.me)
        choices = {
            Phase.BACKUP: (Work.BACKUP, ()),
            Phase.DRAIN: (Work.CORDON, turn.drained),
            Phase.UNCORDON: (Work.CORDON, ()),
            **({Phase.APPLY: (Work.WAIT, others)} if others else {}),
        }
        if turn.phase in choices:
            work, machines = choices[turn.phase]
            tasks.add(Task(work, turn.kind, turn.id, turn.attempt, machines))
    return frozenset(tasks)


_WORK_OF_STEP = {Step.PREPARING: Work.PREPARE, Step.APPLYING: Work.APPLY, Step.REVERTING: Work.REVERT}


def finish(state: State, task: Task, error: str = "", need: Need = Need.NOTHING) -> State:
    """Return the state after a task of `tasks_of` has ended. `error` is empty if it succeeded."""
    if task.work in _WORK_OF_STEP.values():
        progress = _after(state.progress[task.kind], task.work, error, need)
        is_over = task.work is not Work.PREPARE and progress.step is not Step.REVERTING
        return replace(
            state, progress={**state.progress, task.kind: progress}, active=None if is_over else state.active
        )
    if task.work is Work.WAIT_FOR_PREPARATION:
        return _halted(state, Turn(Phase.CHECK, task.kind, task.id, task.attempt), error)
    turn = state.turn
    assert turn is not None
    if turn.phase is Phase.UNCORDON:  # after an error, `View.has_cordons` causes another try
        return lock.released(state)
    if error:
        return _ended(_halted(state, turn, error), turn)
    if turn.phase is Phase.BACKUP:
        return replace(state, backup_for=turn.id, turn=replace(turn, phase=_phase_after_backup(turn)))
    return replace(state, turn=replace(turn, phase=Phase.CHECK))


def unsaved(view: View, before: State, wanted: State, error: str) -> State:
    """Return the rollout state to use when the new state `wanted` cannot be saved to disk.

    The result is the old state `before`, with failures added that halt the rollouts.

    A change that has begun is not marked as failed. A master halts all rollouts, because every turn needs its lock.
    """
    failed = {
        kind: replace(each, step=Step.FAILED, reason=error[:MAX_REASON])
        for kind, each in wanted.progress.items()
        if each != before.progress.get(kind) and not (before.active and before.active.kind == kind)
    }
    state = replace(before, progress={**before.progress, **failed}, is_ready=wanted.is_ready)
    for order in view.orders.values() if view.me in view.masters else ():
        if _is_running(view, order) and remaining(view, order):
            state = _halted(state, order, f"{view.name(view.me)}: {error}")
    return state


def _after(progress: Progress, work: Work, error: str, need: Need) -> Progress:
    if work is Work.REVERT:
        outcome = f"Going back failed: {error}" if error else "The machine has gone back"
        return replace(progress, step=Step.FAILED, reason=f"{progress.reason.rstrip('.')}. {outcome}"[:MAX_REASON])
    if error:
        step = Step.REVERTING if work is Work.APPLY else Step.FAILED
        return replace(progress, step=step, reason=error[: MAX_REASON // 2])
    step = Step.DONE if work is Work.APPLY or need is Need.NOTHING else Step.PREPARED
    return replace(progress, step=step, needs_drain=need is Need.DRAIN)


def _follow(view: View, state: State, order: Order) -> State:
    """Advance this machine in a rollout: start preparing, or start the change once a master allows it."""
    if state.active is not None and state.active.kind == order.kind:
        return state
    others = {kind: each for kind, each in state.progress.items() if kind != order.kind}
    progress = state.progress.get(order.kind)
    if not order.applies_to(view.me):
        return replace(state, progress=others)
    if progress is None or not progress.is_for(order):
        return replace(state, progress={**others, order.kind: Progress(order.id, order.attempt, Step.PREPARING)})
    if progress.step is Step.PREPARED and state.active is None and _has_turn(view, progress):
        return replace(state, progress={**others, order.kind: replace(progress, step=Step.APPLYING)}, active=order)
    return state


def _has_turn(view: View, progress: Progress) -> bool:
    leaders = {view.me} if view.me in view.masters else view.masters
    turns = (view.states[peer].turn for peer in leaders if peer in view.states)
    return any(
        turn and turn.phase is Phase.APPLY and view.me in turn.machines and progress.is_for(turn) for turn in turns
    )


def _begin_turn(view: View, state: State) -> State:
    turn = _wanted_turn(view)
    if turn is None:
        return lock.released(state)
    return replace(state, turn=turn) if lock.is_held(view, state) else lock.requested(state)


def _wanted_turn(view: View) -> Turn | None:
    """Return the next batch of machines that this master should coordinate, or None.

    Each master coordinates its own change. The master with the lowest peer id coordinates the workers.
    """
    if view.wants_local_turn and _is_safe(view, (view.me,)):
        return Turn(Phase.LOCAL, machines=(view.me,))
    for order in view.orders.values():
        machines = next_machines(view, order) if _is_running(view, order) else ()
        if (
            machines
            and view.me == min(view.masters.intersection(machines) or view.masters)
            and _is_safe(view, machines)
        ):
            drained = tuple(peer for peer in machines if (found := view.progress(peer, order)) and found.needs_drain)
            turn = Turn(Phase.BACKUP, order.kind, order.id, order.attempt, machines, drained if view.is_ready else ())
            has_backup = any(view.states[peer].backup_for == order.id for peer in view.masters & view.states.keys())
            return turn if order.needs_backup and not has_backup else replace(turn, phase=_phase_after_backup(turn))
    return Turn(Phase.UNCORDON) if view.has_cordons and view.is_ready else None


def _phase_after_backup(turn: Turn) -> Phase:
    return Phase.DRAIN if turn.drained else Phase.CHECK


def _is_running(view: View, order: Order) -> bool:
    return order.mode is Mode.RUNNING and not halt_reason(view, order)


def _is_safe(view: View, machines: tuple[PeerId, ...]) -> bool:
    """Return True if a batch may start: all masters are ready, or the batch is only this master, which is down."""
    return not view.unready_masters() if view.is_ready else view.is_down and machines == (view.me,)


def _lead(view: View, state: State, turn: Turn) -> State:
    """Move the batch of machines that this master coordinates to its next phase."""
    if turn.phase in (Phase.LOCAL, Phase.UNCORDON):
        goes_on = view.wants_local_turn if turn.phase is Phase.LOCAL else view.is_ready
        return state if goes_on else lock.released(state)
    order = view.orders.get(turn.kind)
    is_current = order is not None and (order.id, order.attempt) == (turn.id, turn.attempt)
    if turn.phase is Phase.APPLY:
        if not all(_has_finished(view, peer, turn) for peer in turn.machines):
            return state
        failure = failure_among(view, order, list(turn.machines)) if order and is_current else ""
        return _ended(_halted(state, turn, failure), turn)
    is_unsafe = turn.phase is Phase.CHECK and not _is_safe(view, turn.machines)
    if order is None or not is_current or not _is_running(view, order) or is_unsafe:
        return _ended(state, turn)
    return replace(state, turn=replace(turn, phase=Phase.APPLY)) if turn.phase is Phase.CHECK else state


def _has_finished(view: View, peer: PeerId, turn: Turn) -> bool:
    """Return True if a machine in the current batch has finished its change, or will never begin it."""
    if peer not in view.names or peer not in view.states:
        return peer not in view.names
    progress = view.states[peer].progress.get(turn.kind)
    return progress is None or not progress.is_for(turn) or progress.step in (Step.DONE, Step.FAILED)


def _ended(state: State, turn: Turn) -> State:
    return replace(state, turn=replace(turn, phase=Phase.UNCORDON)) if turn.drained else lock.released(state)


def _halted(state: State, order: Order | Turn, reason: str) -> State:
    """Record why a rollout has halted, unless a reason is already recorded for this attempt."""
    known = state.halts.get(order.kind)
    if not reason or (known is not None and known.is_for(order)):
        return state
    halt = Progress(order.id, order.attempt, Step.FAILED, reason[:MAX_REASON])
    return replace(state, halts={**state.halts, order.kind: halt})
