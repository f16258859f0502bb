"""The invariant about copies of backups: another machine has one, or else the status says that none has. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from kairos_testing.lifecycle.model import Model, Volume
from kairos_testing.lifecycle.observation import Observation, Row, VolumeView

INTERVAL = 3600
"""Seconds between two scheduled backups of a volume."""

_CLUSTER_UNCOPIED = "backup-no-copy"
_VOLUME_UNCOPIED = "volume-copy-failed"
_VOLUME_LATE = "volume-backup-late"


def backups_have_copies(model: Model, seen: Observation) -> Iterator[str]:
    """A volume's newest backup is on another machine.

    While all others are off, it may be in the outside copy instead. Otherwise the status must report it.
    """
    warnings = warnings_about_copies(seen)
    for claim in sorted(model.contents.claims & seen.volumes.keys()):
        view = seen.volumes[claim]
        if view.node not in _live(seen) or _has_copy(view):
            continue
        if len(_live(seen)) > 1:
            yield f"the volume {claim} has its newest backup on no other machine"
        elif _is_alone(seen) and not _is_outside(view, seen) and all(each["subject"] != claim for each in warnings):
            yield f"the status does not say that the volume {claim} has its newest backup on no other machine"
    for each in warnings:
        if not _is_true(each, model, seen):
            yield f"the status says: {each['message']}"


def warnings_about_copies(seen: Observation) -> list[Row]:
    """Return the findings that `backups_have_copies` judges."""
    return [each for each in seen.findings if each["code"] in (_CLUSTER_UNCOPIED, _VOLUME_UNCOPIED, _VOLUME_LATE)]


def _is_true(finding: Row, model: Model, seen: Observation) -> bool:
    """Return True if a warning is right, and Kairos cannot end its cause because machines are off."""
    if finding["code"] == _CLUSTER_UNCOPIED:
        return _is_alone(seen)
    view = seen.volumes.get(finding["subject"])
    if view is None or view.node not in seen.machines:
        return False
    if finding["code"] == _VOLUME_UNCOPIED:  # it says that it counts only the copies on online machines
        return _is_alone(seen) and view.node in _live(seen) and bool(view.backups.get(view.node))
    if view.node in _live(seen) and not _is_alone(seen):
        return False
    return _is_late(view, model.volumes[finding["subject"]], seen)


def _is_late(view: VolumeView, volume: Volume, seen: Observation) -> bool:
    """Return True if a volume has no backup since it came to its machine, or a scheduled one is missing."""
    newest = view.newest
    if newest is None or newest.time < view.created or seen.unix_now - newest.time > INTERVAL:
        return True
    peers = {each["peer"] for each in seen.members if each["name"] == view.node and each["state"] != "removed"}
    has_returned = volume.disk != seen.machines[view.node].disk and newest.time <= volume.time
    return newest.author not in peers or has_returned


def _has_copy(view: VolumeView) -> bool:
    return view.newest is not None and bool(view.holders(view.newest.id) - {view.node})


def _is_outside(view: VolumeView, seen: Observation) -> bool:
    return seen.outside_copy is not None and view.newest in seen.outside_copy.volume_backups


def _live(seen: Observation) -> set[str]:
    return {name for name, machine in seen.machines.items() if machine.is_on}


def _is_alone(seen: Observation) -> bool:
    """Return True if there are several machines, but only one is on."""
    return len(_live(seen)) == 1 < len(seen.machines)
