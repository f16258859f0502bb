"""Decides what one machine does in the rollouts. No I/O.

`decide` returns the machine's next state, `tasks_of` the work for it, and `finish` the state after a task.
The driver saves each state before it publishes it or starts a task, so a crash resumes at the same step.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import StrEnum

from kairos_core import PeerId
from kairos_fleet.rollout import lock
from kairos_fleet.rollout.order import Mode, Order
from kairos_fleet.rollout.state import MAX_REASON, Phase, Progress, State, Step, Turn, shorten
from kairos_fleet.rollout.view import (
    View,
    current_turn,
    failure_among,
    halt_reason,
    is_in_progress,
    is_running,
    next_machines,
    remaining,
    still_preparing,
    without_skipped_masters,
)


class Work(StrEnum):
    """The types of rollout tasks. Each machine prepares, applies and reverts; the coordinating master does the rest."""

    PREPARE = "prepare"
    APPLY = "apply"
    REVERT = "revert"
    BACKUP = "backup"
    CORDON = "cordon"  # drain these machines, and uncordon all others that a rollout has cordoned
    WAIT = "wait"  # for these machines; fails after a timeout
    WAIT_FOR_PREPARATION = "wait for preparation"  # of all machines; fails after a timeout
    WAIT_FOR_MASTERS = "wait for masters"  # which are offline or not ready; fails after a timeout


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
    ignore_budgets: bool = False  # a change makes a drain in progress start again


def decide(view: View, state: State) -> State:
    """Return this machine's next rollout state. Call this function again until the state stays the same."""
    view = replace(view, states={**view.states, view.me: state})
    for order in view.orders.values():
        state = _follow(view, state, order)
    if view.me not in view.masters:
        return replace(lock.released(state), is_ready=False, cordon=None)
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
    if view.me in view.masters:
        tasks.update(_waits(replace(view, states={**view.states, view.me: state})))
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
            order = view.orders.get(turn.kind)
            ignore_budgets = turn.phase is Phase.DRAIN and order is not None and order.ignore_budgets
            tasks.add(Task(work, turn.kind, turn.id, turn.attempt, machines, ignore_budgets=ignore_budgets))
    return frozenset(tasks)


def _waits(view: View) -> Iterator[Task]:
    """Yield this master's timeouts for what keeps the rollouts from their next turn."""
    for order in view.orders.values():
        if not is_in_progress(view, order):
            continue
        if still_preparing(view, order) and not any(peer < view.me for peer in view.masters & view.alive):
            yield Task(Work.WAIT_FOR_PREPARATION, order.kind, order.id, order.attempt)
        missing = without_skipped_masters(view, order, remaining(view, order)[:1]).unready_masters()
        if not view.is_ready and not order.is_skipped(view.me):
            missing.append(view.me)
        if missing and view.states[view.me].turn is None:
            yield Task(Work.WAIT_FOR_MASTERS, order.kind, order.id, order.attempt, tuple(missing))


_WORK_OF_STEP = {Step.PREPARING: Work.PREPARE, Step.APPLYING: Work.APPLY, Step.REVERTING: Work.REVERT}


def finish(state: State, task: Task, error: str = "", need: Need = Need.NOTHING) -> State:
    """Return the state after a task of `tasks_of` has ended. `error` is empty if it succeeded."""
    if task.work in _WORK_OF_STEP.values():
        progress = _after(state.progress[task.kind], task.work, error, need)
        is_over = task.work is not Work.PREPARE and progress.step is not Step.REVERTING
        return replace(
            state, progress={**state.progress, task.kind: progress}, active=None if is_over else state.active
        )
    if task.work in (Work.WAIT_FOR_PREPARATION, Work.WAIT_FOR_MASTERS):
        return _halted(state, Turn(Phase.CHECK, task.kind, task.id, task.attempt), error)
    turn = state.turn
    assert turn is not None
    if turn.phase is Phase.UNCORDON:
        return lock.released(_cordon_remains(state, turn, error) if error else replace(state, cordon=None))
    if error:
        return _ended(_halted(state, turn, error), turn)
    if turn.phase is Phase.BACKUP:
        return replace(state, backup_for=turn.id, turn=replace(turn, phase=_phase_after_backup(turn)))
    return replace(state, turn=replace(turn, phase=Phase.CHECK), cordon=None)


def _cordon_remains(state: State, turn: Turn, error: str) -> State:
    """Record that uncordoning has failed, and halt the turn's rollout. `View.has_cordons` causes another try."""
    rollout = turn.id or (state.cordon.id if state.cordon else "")
    state = replace(state, cordon=Progress(rollout, 0, Step.FAILED, shorten(error)))
    return _halted(state, turn, error) if turn.id else state


def unsaved(view: View, before: State, wanted: State, error: str) -> State:
    """Return the rollout state to use when the new state `wanted` cannot be saved to disk.

    The result is the old state `before`, with failures added that halt the rollouts.

    A change that has begun is not marked as failed. A master halts all rollouts, because every turn needs its lock.
    """
    failed = {
        kind: replace(each, step=Step.FAILED, reason=shorten(error))
        for kind, each in wanted.progress.items()
        if each != before.progress.get(kind) and not (before.active and before.active.kind == kind)
    }
    state = replace(before, progress={**before.progress, **failed}, is_ready=wanted.is_ready)
    for order in view.orders.values() if view.me in view.masters else ():
        if is_in_progress(view, order):
            state = _halted(state, order, f"{view.name(view.me)}: {error}")
    return state


def _after(progress: Progress, work: Work, error: str, need: Need) -> Progress:
    if work is Work.REVERT:
        outcome = f"Going back failed: {error}" if error else "The machine has gone back"
        return replace(progress, step=Step.FAILED, reason=shorten(f"{progress.reason.rstrip('.')}. {outcome}"))
    if error:
        step = Step.REVERTING if work is Work.APPLY else Step.FAILED
        return replace(progress, step=step, reason=shorten(error, MAX_REASON // 2))
    step = Step.DONE if work is Work.APPLY or need is Need.NOTHING else Step.PREPARED
    return replace(progress, step=step, needs_drain=need is Need.DRAIN)


def _follow(view: View, state: State, order: Order) -> State:
    """Advance this machine in a rollout: start preparing, or start the change once a master allows it."""
    others = {kind: each for kind, each in state.progress.items() if kind != order.kind}
    progress = state.progress.get(order.kind)
    if state.active is not None and state.active.kind == order.kind:
        if progress and (progress.id, progress.step) == (order.id, Step.APPLYING) and order.is_skipped(view.me):
            progress = replace(progress, step=Step.REVERTING, reason="the operator has skipped the machine")
            return replace(state, progress={**others, order.kind: progress})
        return state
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
    return replace(state, turn=turn) if lock.is_held(_with_needed_masters(view, turn), state) else lock.requested(state)


def _with_needed_masters(view: View, turn: Turn) -> View:
    """Return the view with only the masters that must agree to a turn. A master's own turn always needs all."""
    if turn.phase is Phase.UNCORDON:
        return replace(view, masters=view.masters & (view.alive | {view.me}))
    order = view.orders.get(turn.kind)
    return without_skipped_masters(view, order, turn.machines) if order else view


def _wanted_turn(view: View) -> Turn | None:
    """Return the next batch of machines that this master should coordinate, or None.

    Each master coordinates its own change. The master with the lowest peer id coordinates the workers.
    """
    if view.wants_local_turn and _is_safe(view, (view.me,)):
        return Turn(Phase.LOCAL, machines=(view.me,))
    for order in view.orders.values():
        machines = next_machines(view, order) if is_running(view, order) else ()
        needed = without_skipped_masters(view, order, machines)
        leader = min(view.masters.intersection(machines) or needed.masters)
        if machines and view.me == leader and _is_safe(needed, machines):
            drained = tuple(peer for peer in machines if (found := view.progress(peer, order)) and found.needs_drain)
            turn = Turn(Phase.BACKUP, order.kind, order.id, order.attempt, machines, drained if view.is_ready else ())
            has_backup = any(view.states[peer].backup_for == order.id for peer in view.masters & view.states.keys())
            return turn if order.needs_backup and not has_backup else replace(turn, phase=_phase_after_backup(turn))
    if view.has_cordons and view.is_ready and not any(current_turn(view, order) for order in view.orders.values()):
        return _uncordon_turn(view)
    return None


def _uncordon_turn(view: View) -> Turn:
    """Return a turn that only uncordons. It belongs to the rollout that left a cordon, if that was resumed."""
    cordon = view.states[view.me].cordon
    for order in view.orders.values():
        if cordon and cordon.id == order.id and is_running(view, order):
            return Turn(Phase.UNCORDON, order.kind, order.id, order.attempt)
    return Turn(Phase.UNCORDON)


def _phase_after_backup(turn: Turn) -> Phase:
    return Phase.DRAIN if turn.drained else Phase.CHECK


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
        if not all(_has_finished(view, peer, turn) or _is_given_up(view, peer, turn) for peer in turn.machines):
            return state
        failure = ""
        if order and is_current:
            failure = failure_among(view, order, [peer for peer in turn.machines if not order.is_skipped(peer)])
        return _ended(_halted(state, turn, failure), turn)
    if order is None or not is_current or not is_running(view, order) or any(map(order.is_skipped, turn.machines)):
        return _ended(state, turn)
    may_begin = _is_safe(_with_needed_masters(view, turn), turn.machines) and view.alive.issuperset(turn.machines)
    if turn.phase is Phase.CHECK and not may_begin:
        return _ended(state, turn)
    return replace(state, turn=replace(turn, phase=Phase.APPLY)) if turn.phase is Phase.CHECK else state


def _has_finished(view: View, peer: PeerId, turn: Turn) -> bool:
    """Return True if a machine in the current batch has finished its change, or will never begin it."""
    if peer not in view.names or peer not in view.states:
        return peer not in view.names
    progress = view.states[peer].progress.get(turn.kind)
    return progress is None or not progress.is_for(turn) or progress.step in (Step.DONE, Step.FAILED)


def _is_given_up(view: View, peer: PeerId, turn: Turn) -> bool:
    """Return True if the operator has ended the wait for a worker. A master keeps the lock until its change ends."""
    order = view.orders.get(turn.kind)
    is_ended = order is None or order.id != turn.id or order.mode is Mode.ABORTED or order.is_skipped(peer)
    return is_ended and peer not in view.masters


def _ended(state: State, turn: Turn) -> State:
    return replace(state, turn=replace(turn, phase=Phase.UNCORDON)) if turn.drained else lock.released(state)


def _halted(state: State, order: Order | Turn, reason: str) -> State:
    """Record why a rollout has halted, unless a reason is already recorded for this attempt."""
    known = state.halts.get(order.kind)
    if not reason or (known is not None and known.is_for(order)):
        return state
    halt = Progress(order.id, order.attempt, Step.FAILED, shorten(reason))
    return replace(state, halts={**state.halts, order.kind: halt})
