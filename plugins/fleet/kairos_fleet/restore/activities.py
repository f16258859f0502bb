"""Describes a restore, a move of the master or an addition of masters, for the list of the work in progress. No I/O."""

from __future__ import annotations

from collections.abc import Mapping

from kairos_core import ClusterInfo, Member, PeerId
from kairos_core.interfaces.job import Activity, ActivityState
from kairos_fleet.restore_requests import WORK, Operation, Progress, Request, State, Task

_TITLES = {
    Operation.RESTORE: "Restore of the cluster",
    Operation.MOVE_MASTER: "Move of the master",
    Operation.GROW: "Addition of masters",
}


def restore_activity(
    cluster: ClusterInfo,
    request: Request | None,
    members: Mapping[PeerId, Member],
    progress: Mapping[PeerId, Progress],
) -> Activity | None:
    """Return the operation that changes the masters now, if there is one. `request` is the cluster's latest."""
    node = next((peer for peer in members if request and str(peer) == request.node), None)
    if request and node and _is_working(cluster, request, progress.get(node, Progress())):
        busy = [node]
        message = f"a machine has to {WORK[request.task]}"
    elif cluster.is_paused:
        busy = []
        message = "the API server is paused until the command continues"
    elif request and (busy := _starting_masters(cluster, request, members, progress)):
        message = "starting Kubernetes on the new masters"
    else:
        return None
    is_running = bool(busy) and all(peer in members and members[peer].alive for peer in busy)
    operation = _operation(request)
    is_test = request is not None and request.is_test and not cluster.is_paused
    return Activity(
        kind="backup-test" if is_test else operation.value,
        title="Test of a backup" if is_test else _TITLES[operation],
        machines=tuple(busy) if is_test else (*busy, *sorted(cluster.masters.difference(busy))),
        state=ActivityState.RUNNING if is_running else ActivityState.WAITING,
        message=message,
        follow_command="kairos status --watch",
        stop_command="kairos cluster move-master --cancel" if cluster.is_paused else "",
    )


def _is_working(cluster: ClusterInfo, request: Request, progress: Progress) -> bool:
    """Return True if the node has begun the request. The ledger keeps a request after its command has ended."""
    has_begun = progress.request == request.id and progress.state == State.WORKING
    return has_begun and request.generation == cluster.generation


def _starting_masters(
    cluster: ClusterInfo, request: Request, members: Mapping[PeerId, Member], progress: Mapping[PeerId, Progress]
) -> list[PeerId]:
    """Return the masters that have not been ready yet in the generation to which the request has led.

    A master that has been offline for a day is no member, and its progress has expired.
    """
    if cluster.generation != request.generation + 1:
        return []
    if request.task is not Task.PREPARE_GROWTH and request.id != cluster.origin:
        return []
    masters = sorted(cluster.masters)
    reports = {peer: progress.get(peer, Progress()) for peer in masters if peer in members}
    return [peer for peer, each in reports.items() if each.generation < cluster.generation or each.is_starting]


def _operation(request: Request | None) -> Operation:
    if request is None:  # a move that has lost its command in the pause
        return Operation.MOVE_MASTER
    return request.operation
