"""The invariant that no backup and no object of a manifest is gone, unless a plan has named it. No I/O.

`data_is_kept` covers the user's other objects, and `removals` the backups that leave with their machine.
"""

import re
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import replace

from kairos_testing.lifecycle.model import KnownBackups, Model, Retention
from kairos_testing.lifecycle.observation import OUTSIDE, Observation
from kairos_testing.lifecycle.stored_backups import StoredBackup

DAY = 86400

UNSEEN_BACKUPS = 4
"""Backups that may have been taken and lost since the last check. Each takes the place of an older one."""

UNSEEN_DAYS = 1
"""The same for the days that have a backup."""

_LOWERED = re.compile(r"p2p\.retention\S* goes down")


def losses_are_named(model: Model, seen: Observation) -> Iterator[str]:
    """The backups that the retention keeps, and the objects of manifests, stay until a plan says that it deletes them.

    A backup is excused if none of the disks that had it can be read, or if each has had an accident since.
    """
    if not isinstance(seen.api, str):
        for name in sorted(model.contents.deployed - seen.api.deployed - _named_objects(seen.plans)):
            yield f"the object {name} is gone, and no plan has said so"
    retention = _retention(model, seen)
    for (place, claim), holders in _with_new_backups(model, seen).items():
        if not claim or claim in model.contents.claims:
            held = {each for copies in seen.backups.get(place, {}).values() for each in copies if each.claim == claim}
            counts = replace(retention, hourly=0) if place == OUTSIDE else retention
            for backup in _gone(holders, held, seen.backups.get(place, {}).keys(), counts):
                yield f"the backup {backup.id} of {claim or 'the cluster'} is gone {place}, and no plan has said so"


def confirm_losses(model: Model, seen: Observation) -> None:
    """Record the present backups, and the losses that plans have named."""
    model.retention = _retention(model, seen)
    if not isinstance(seen.api, str):
        model.contents = replace(model.contents, deployed=model.contents.deployed & seen.api.deployed)
    model.known_backups = _with_new_backups(model, seen)
    for (place, _), holders in model.known_backups.items():
        stores = seen.backups.get(place, {})
        for backup, earlier in holders.items():
            present = {store for store, copies in stores.items() if backup in copies}
            holders[backup] = (earlier - stores.keys()) | present


def _with_new_backups(model: Model, seen: Observation) -> KnownBackups:
    """The new ones come last, because a wrong clock may have given them any time."""
    known = {key: dict(holders) for key, holders in model.known_backups.items()}
    for place, stores in seen.backups.items():
        for backup in sorted(set().union(*stores.values())):
            known.setdefault((place, backup.claim), {}).setdefault(backup, frozenset())
    return known


def _gone(
    holders: Mapping[StoredBackup, Set[str]], held: Set[StoredBackup], stores: Set[str], retention: Retention
) -> list[StoredBackup]:
    """Return the missing ones among the newest backups, and those of each recent day that has lost all of its own."""
    newest_first = list(holders)[::-1]
    recent = newest_first[: max(0, retention.hourly - UNSEEN_BACKUPS)]
    days = list(dict.fromkeys(each.time // DAY for each in newest_first))[: retention.daily - UNSEEN_DAYS]
    empty_days = set(days) - {each.time // DAY for each in held}
    missing = (each for each in newest_first if each not in held and not stores.isdisjoint(holders[each]))
    return [each for each in missing if each in recent or each.time // DAY in empty_days]


def _retention(model: Model, seen: Observation) -> Retention:
    return Retention() if any(map(_LOWERED.search, seen.plans)) else model.retention


def _named_objects(plans: Sequence[str]) -> set[str]:
    lines = (line for plan in plans for line in plan.splitlines() if "Kubernetes deletes" in line)
    return {word for line in lines for word in re.findall(r"[\w-]+", line)}
