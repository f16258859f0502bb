"""Describes the unfinished rollouts for the list of the work in progress. No I/O."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from kairos_core import PeerId
from kairos_core.interfaces.job import Activity, ActivityState
from kairos_fleet.rollout.order import Mode, Order
from kairos_fleet.rollout.summary import Status, summarize
from kairos_fleet.rollout.view import View, changing, current_turn, remaining, unchanged, without_skipped_masters

KIND = "rollout"


def follow_command(kind: str) -> str:
    """Return the command that follows a kind of rollout. It also tells that rollout's activity from the others."""
    return f"kairos rollout status {shlex.quote(kind)} --watch"


def rollout_activities(view: View) -> Iterator[Activity]:
    """Yield each rollout that may still change a machine, also one that waits only for offline machines."""
    for order in view.orders.values():
        summary = summarize(view, order)
        is_aborted = summary.status is Status.ABORTED
        if not (machines := _machines(view, order, summary.status)):
            continue
        kind = shlex.quote(order.kind)
        yield Activity(
            kind=KIND,
            title=f"Rollout '{order.title}'",
            machines=tuple(machines),
            state=_state(view, order, summary.status),
            message=summary.message,
            follow_command=follow_command(order.kind),
            stop_command="" if is_aborted else f"kairos rollout abort {kind}",
        )


def _machines(view: View, order: Order, status: Status) -> list[PeerId]:
    if status is Status.ABORTED:
        return changing(view, order)
    return unchanged(view, order) if status is Status.COMPLETE else view.planned(order)


def _state(view: View, order: Order, status: Status) -> ActivityState:
    if status is Status.COMPLETE:
        return ActivityState.PAUSED if order.mode is Mode.PAUSED else ActivityState.WAITING
    if status is Status.PAUSED:
        return ActivityState.PAUSED
    if status is Status.HALTED:
        return ActivityState.HALTED
    # Only a master can halt a rollout, so a rollout whose masters are dead keeps the status `running`.
    needed = set(without_skipped_masters(view, order, remaining(view, order)[:1]).masters)
    if turn := current_turn(view, order):
        needed.update(turn.machines)
    needed.update(changing(view, order))
    return ActivityState.RUNNING if needed <= view.alive else ActivityState.WAITING
