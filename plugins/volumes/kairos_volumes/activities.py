"""Describes the restores and moves of volumes for the list of the work in progress. Any member can do that.

The claims and machines come from the operator's signed orders. Only the current step comes from the master.
"""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from kairos_core import JobHost, KairosError, PeerId
from kairos_core.interfaces.job import Activity, ActivityState
from kairos_sdk.text import clean
from kairos_volumes import orders
from kairos_volumes.orders import BackupOrder, PlannedMove, Restore
from kairos_volumes.record import Record
from kairos_volumes.reports import read_reports
from kairos_volumes.topics import MAX_STEP, RESTORES, of_master
from kairos_volumes.volume import Report

MAX_CLAIMS = 3
"""Claims that a title names."""


def volume_activities(host: JobHost) -> Iterator[Activity]:
    """Yield the restores and moves that the responsible master directs, and the moves that take their first backup."""
    restores = orders.restores(host)
    master, entry = of_master(host, RESTORES)
    for name, order in restores.items():
        if master is not None and isinstance(row := entry.get(name), Mapping):
            group = [restores[each] for each in order.group if each in restores] or [order]
            with suppress(KairosError, ValueError):  # the order has a newer format
                yield _directed(host, master, group, row)
    cancelled = orders.cancellations(host)
    for move in orders.planned_moves(partial(orders.signed_values, host), host.me.cluster):
        if move.id not in restores and move.id not in cancelled:
            with suppress(ValueError):
                yield from _first_backup(host, move)


def _directed(host: JobHost, master: PeerId, group: Sequence[Restore], row: Mapping[str, Any]) -> Activity:
    sources = [Record.from_json(each.record).author for each in group if each.is_move]
    target = PeerId.parse(group[0].target)
    is_swapping = row.get("is_swapping") is True
    needed = [target] if is_swapping else [*sources, target]
    message = clean(row.get("step"), MAX_STEP)
    if not host.is_online(master):
        message = "the master that directs it is offline"
    is_running = row.get("is_waiting") is not True and all(host.is_online(peer) for peer in (master, *needed))
    claims = [each.claim for each in group]
    operation = "Move" if sources else "Restore"
    return Activity(
        kind="volume-move" if sources else "volume-restore",
        title=f"{operation} of {_volumes(claims)}",
        # A restart of the master stops the work too, perhaps while the pods are stopped.
        machines=tuple(dict.fromkeys((*sources, target, master))),
        state=ActivityState.RUNNING if is_running else ActivityState.WAITING,
        message=message,
        follow_command="kairos volume list",
        stop_command="" if is_swapping else _cancel_command(claims[0]),
        claims=tuple(claims),
    )


def _first_backup(host: JobHost, move: PlannedMove) -> Iterator[Activity]:
    """Yield a move while a node works on one of its backups. So a move whose command has died ends by itself."""
    for claim in move.claims:
        order = BackupOrder.from_json(orders.read(host, "backup", claim))
        if order is None or order.id not in move.backups:
            continue
        owner = PeerId.parse(order.owner)
        report = Report.from_json(read_reports(host).get(owner, {}).get(order.uid))
        if report is not None and report.order.startswith(order.id):
            continue
        is_running = report is not None and host.is_online(owner)
        if is_running or not order.has_expired(time.time()):
            yield Activity(
                kind="volume-move",
                title=f"Move of {_volumes(move.claims)}",
                machines=(owner, PeerId.parse(move.target)),
                state=ActivityState.RUNNING if is_running else ActivityState.WAITING,
                message="taking the first backup",
                follow_command="kairos volume list",
                stop_command=_cancel_command(claim),
            )
            return


def _volumes(claims: Sequence[str]) -> str:
    if len(claims) == 1:
        return f"the volume {claims[0]}"
    more = f" and {len(claims) - MAX_CLAIMS} more" if len(claims) > MAX_CLAIMS else ""
    return f"the volumes {', '.join(claims[:MAX_CLAIMS])}{more}"


def _cancel_command(claim: str) -> str:
    return shlex.join(["kairos", "volume", "cancel", claim])
