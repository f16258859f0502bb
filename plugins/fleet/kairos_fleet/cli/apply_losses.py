"""The part of a plan that counts the objects and the backups that a change of the applied settings deletes."""

import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from kairos_app.api.client import ApiClient
from kairos_app.cli.output import printable
from kairos_core import ControlError
from kairos_core.config.manifests import objects_in
from kairos_fleet.apply.layers import Values
from kairos_fleet.apply.limits import OwnReader, limits_of, lowered
from kairos_fleet.apply.manifests import documents_for, manifests_in
from kairos_fleet.backup.policy import retained
from kairos_fleet.backup.record import Listed
from kairos_fleet.client.backups import BackupClient
from kairos_fleet.client.remote import RemoteClient
from kairos_fleet.rollout.planning import Machine
from kairos_fleet.settings import KEEP_ALL
from kairos_sdk.retention import SECTION, RetentionSettings

type Changes = Mapping[Machine, tuple[Values, Values]]
"""Each machine's applied settings, before and after a change."""

_CONTENTS = {
    "Namespace": "A namespace is deleted with all objects in it.",
    "CustomResourceDefinition": "A CustomResourceDefinition is deleted with all objects of its kind.",
    "HelmChart": "A HelmChart is deleted with all that it has installed.",
}
"""The data that is deleted with an object, by its kind."""

_WITH_VOLUMES = (*_CONTENTS, "PersistentVolumeClaim", "PersistentVolume", "StatefulSet")


@dataclass(frozen=True, slots=True)
class Losses:
    """Lines for a plan. With `needs_backup`, objects may be deleted."""

    lines: list[str] = field(default_factory=list)
    needs_backup: bool = False


def find_losses(api: ApiClient, remote: RemoteClient, changes: Changes, own_of: OwnReader) -> Losses:
    """Return what a rollout to these machines deletes. Raises ControlError."""
    objects = list(dict.fromkeys(_describe_objects(remote, changes)))
    lines = [*objects, *_describe_backups(api, changes, own_of)]
    is_possible = any(each.is_master and each.is_ready for each in changes)
    return Losses([printable(line) for line in lines], needs_backup=bool(objects) and is_possible)


def deployed_objects(
    remote: RemoteClient, machines: Collection[Machine], paths: Collection[str]
) -> dict[str, set[str]] | None:
    """Ask the masters which objects they have deployed from these paths. Return None if none answers."""
    answers = []
    for master in (each for each in machines if each.is_master and paths):
        with suppress(ControlError):
            answers.append(remote.deployed_objects(master, sorted(paths)))
    return {path: {name for each in answers for name in each[path]} for path in paths} if answers else None


def _describe_objects(remote: RemoteClient, changes: Changes) -> Iterator[str]:
    """A master may have deployed another text than the applied one, as after a halted rollout."""
    texts = [(manifests_in(old), manifests_in(new)) for each, (old, new) in changes.items() if each.is_master]
    deployed = deployed_objects(remote, changes, {path for _, new in texts for path in new})
    deleted: set[str] = set()
    for old, new in texts:
        for path, text in new.items():
            before = documents_for(path, old)
            after = objects_in(text)
            if lost := sorted({*before, *(deployed[path] if deployed else ())} - after.keys()):
                count = f"{len(lost)} object{'s' * (len(lost) > 1)}"
                yield f"Kubernetes deletes {count} that the new {path} lacks: {', '.join(lost)}."
                deleted.update(name.partition(" ")[0] for name in lost)
            elif deployed is None and path not in old:
                yield f"If {path} was deployed before, Kubernetes deletes the objects that its new text lacks."
            for name in sorted(before.keys() & after.keys()):
                if name.startswith(("HelmChart ", "HelmChartConfig ")) and before[name].strip() != after[name].strip():
                    yield f"{name} changes. Helm deletes the objects that its chart then no longer has."
    yield from (line for kind, line in _CONTENTS.items() if kind in deleted)
    if deleted.intersection(_WITH_VOLUMES):
        yield "Of a deleted volume, only the backups remain. To take a new one first: kairos volume backup CLAIM"


def _describe_backups(api: ApiClient, changes: Changes, own_of: OwnReader) -> Iterator[str]:
    lower = {machine: found for machine, (old, new) in changes.items() if (found := lowered(machine, old, new, own_of))}
    steps = sorted({(name, *values) for found in lower.values() for name, values in found.items()})
    periods = [(name, before, after) for name, before, after in steps if name.startswith(f"{SECTION}.")]
    for name, before, after in steps:
        if name == KEEP_ALL:
            yield f"{name} ends, so all backups that have expired are deleted from the outside copy."
        elif (name, before, after) in periods:
            yield f"{name} goes down from {before} to {after}."
        else:
            yield f"{name} may go down. A machine deletes its older backups until a new one fits."
    if not periods:
        return
    backups = [each for each in BackupClient(api).listing() if each.copies]
    holders = {backup: set(backup.copies) for backup in backups}
    for machine in lower:
        kept = _kept_by(machine, backups, limits_of(changes[machine][1], own_of(machine) or {}))
        for backup in holders.keys() - kept:
            holders[backup].discard(machine.peer)
    count = sum(not each for each in holders.values())
    most = sum((before - after) * (2 if name.endswith(".hourly") else 1) for name, before, after in periods)
    yield (
        f"That deletes {count} of the cluster's {len(backups)} backups. Each volume, and the outside copy, loses up "
        f"to {most}."
    )


def _kept_by(machine: Machine, backups: Collection[Listed], limits: Mapping[str, int]) -> set[Listed]:
    prefix = f"{SECTION}."
    counts = {name.removeprefix(prefix): count for name, count in limits.items() if name.startswith(prefix)}
    held = {each.record for each in backups if machine.peer in each.copies}
    records = [each.record for each in backups]
    kept = set(retained(records, held.__contains__, RetentionSettings(**counts), time.time()))
    return {each for each in backups if each.record in kept}
