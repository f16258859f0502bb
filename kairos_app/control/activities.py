"""Lists the removals and replacements that are in progress, and bounds the activities that jobs report. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import islice

from kairos_app.control import removal, replacement
from kairos_core.cluster.machine_names import safe_name
from kairos_core.cluster.removal import leave_requests
from kairos_core.cluster.view import NodeEntry, View
from kairos_core.health.situation import Situation
from kairos_core.interfaces.job import Activity, ActivityState
from kairos_core.model import PeerId
from kairos_sdk.text import clean

MAX_ACTIVITIES = 100
"""Activities of one job that the status lists. More would only hide the table of machines."""

MAX_TEXT = 400
"""Characters of each text of an activity. A message may repeat what a peer has written."""

_WATCH = "kairos status --watch"


def bounded(activities: Iterable[Activity]) -> list[Activity]:
    """Return the first activities, with short and printable texts."""
    return [
        replace(
            each,
            kind=clean(each.kind, MAX_TEXT),
            title=clean(each.title, MAX_TEXT),
            machines=tuple(dict.fromkeys(each.machines)),
            state=ActivityState(each.state),
            message=clean(each.message, MAX_TEXT),
            follow_command=_whole(each.follow_command),
            stop_command=_whole(each.stop_command),
        )
        for each in islice(activities, MAX_ACTIVITIES)
    ]


def _whole(command: str) -> str:
    """Return a command, or "" if it would have to be changed. A shortened command could do something else."""
    return command if clean(command, MAX_TEXT) == command else ""


def membership_activities(it: Situation) -> Iterator[Activity]:
    """Yield the machines that are leaving, and those that are being replaced."""
    view = it.view
    requested = leave_requests.requested(view, it.decision)
    replacements = leave_requests.replacements(view, it.decision)
    for peer, machine in sorted(requested.items()):
        if peer not in replacements:
            if not _is_gone(view, peer) and (step := removal.pending_step(view, it.decision, machine)):
                yield _removal(it, machine, step)
            continue
        heir = view.nodes.get(replacements[peer].successor)
        # The request is never deleted. Once the new machine has taken over, its problems are those of any machine.
        if heir is not None and heir.peer not in requested and heir.replaces != str(peer):
            yield _replacement(it, machine, heir)
    for peer, report in sorted(view.reports.items()):  # `kairos leave` on the machine itself makes no request
        if report.phase == "leaving" and peer in view.alive and peer in view.nodes and peer not in requested:
            yield _removal(it, view.nodes[peer], report.message)


def _is_gone(view: View, peer: PeerId) -> bool:
    """Return True if a removal has once been complete. The request stays, and each new master checks it again."""
    if peer in view.nodes and peer in view.alive:
        return False
    is_deleted = any(status.is_done for (_, subject, _), status in view.farewells.items() if subject == peer)
    return is_deleted or (peer not in view.nodes and peer not in view.removed)


def _removal(it: Situation, machine: NodeEntry, step: str) -> Activity:
    return Activity(
        kind="removal",
        title=f"Removal of {safe_name(machine.name, machine.peer)}",
        machines=(machine.peer,),
        state=ActivityState.WAITING if it.lacks_master else ActivityState.RUNNING,
        message=step,
        follow_command=_WATCH,
    )


def _replacement(it: Situation, dead: NodeEntry, heir: NodeEntry) -> Activity:
    is_stalled = it.lacks_master or heir.peer not in it.view.alive
    return Activity(
        kind="replacement",
        title=f"Replacement of {safe_name(dead.name, dead.peer)}",
        machines=(dead.peer, heir.peer),
        state=ActivityState.WAITING if is_stalled else ActivityState.RUNNING,
        message=replacement.pending_step(it, dead, heir),
        follow_command=f"kairos node replace {dead.peer.short}",
    )
