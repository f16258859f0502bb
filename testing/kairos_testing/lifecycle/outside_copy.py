"""The invariants about the copy outside the cluster. Each yields its problems. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from kairos_testing.lifecycle.model import Model
from kairos_testing.lifecycle.observation import Observation, OutsideCopyView

VOLUME_INTERVAL = 6 * 3600
"""Seconds after which a volume's backup must be in the copy. With --keep-all, a scheduled one may take so long."""

INCOMPLETE = "outside copy incomplete"


def lacks_writer(model: Model, seen: Observation) -> bool:
    """Return True if the copy is in a directory whose machine is off or gone. The condition `directory` judges that."""
    mirror = model.definition.mirror
    return mirror is not None and mirror.lacks_writer(each.disk for each in seen.machines.values() if each.is_on)


def outside_copy_is_current(model: Model, seen: Observation) -> Iterator[str]:
    """The copy has the cluster's newest backup. Of each volume it has one, and lacks none that is six hours old."""
    copy = seen.outside_copy
    if copy is None or model.definition.mirror is None or lacks_writer(model, seen):
        return
    # The copy rightly keeps a later backup whose records a power cut has erased on all machines.
    known = [each for each in copy.backups if not any(name.startswith(each) for name in copy.destroyed)]
    if copy.newest_backup not in known[:1]:
        yield f"the copy lacks the newest backup {copy.newest_backup}, and has: {', '.join(copy.backups) or 'none'}"
    live = {name for name, machine in seen.machines.items() if machine.is_on}
    for claim, view in sorted(seen.volumes.items()):
        held = [each for name in live for each in view.backups.get(name, ())]
        if not held:
            continue
        due = max((each.time for each in held if seen.unix_now - each.time > VOLUME_INTERVAL), default=0)
        if not any(each.claim == claim and each.time >= due for each in copy.volume_backups):
            yield f"the copy lacks a recent backup of {claim}"


def outside_copy_is_whole(model: Model, seen: Observation) -> Iterator[str]:
    """At every moment, the bucket had each file that the newest valid index named, with its hash."""
    if seen.outside_copy:
        yield from seen.outside_copy.damage


def outside_copy_has_one_writer(model: Model, seen: Observation) -> Iterator[str]:
    """No cluster has ever changed the directory of another one, and no drill has changed anything."""
    if seen.outside_copy:
        yield from seen.outside_copy.intrusions[:1]


def access_key_stays_with_the_masters(model: Model, seen: Observation) -> Iterator[str]:
    """Every live master can take over the copy, and no other live machine has an access key of the bucket."""
    if seen.outside_copy is None:
        return
    mirror = model.definition.mirror
    has_key = mirror is not None and mirror.share is None
    for name, files in seen.outside_copy.key_files.items():
        process = seen.machines[name].process
        if process and not process.is_master and files:
            yield f"{name} is no master, but has an access key in {', '.join(files)}"
        if process and process.is_master and has_key and name not in seen.outside_copy.current_key_holders:
            yield f"the master {name} lacks the current access key"


def outside_copy_is_reported(model: Model, seen: Observation) -> Iterator[str]:
    """The status shows a copy exactly while one is set up. The bucket never fails, so there is not even a note.

    The copy may be called incomplete only if it lacks a volume's newest backup, and all holders of that are off.
    """
    if seen.outside_copy is None or lacks_writer(model, seen):
        return
    mirror = model.definition.mirror
    summary = seen.outside_copy.summary
    if mirror is None and summary:
        yield f"no copy is set up, but the status shows one: {summary}"
    if mirror is not None and not summary.endswith(f" ago in {mirror.url}"):
        yield f"the copy is in {mirror.url}, but the status shows: {summary or 'none'}"
    for note in seen.outside_copy.notes:
        if note != INCOMPLETE or not _waits_for_a_holder(seen, seen.outside_copy):
            yield f"the status says: {note}"


def _waits_for_a_holder(seen: Observation, copy: OutsideCopyView) -> bool:
    live = {name for name, machine in seen.machines.items() if machine.is_on}
    return any(
        view.newest and view.newest not in copy.volume_backups and live.isdisjoint(view.holders(view.newest.id))
        for view in seen.volumes.values()
    )
