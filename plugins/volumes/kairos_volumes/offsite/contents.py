"""Describes the volumes in a copy outside the cluster, and decides which backups and files it keeps. No I/O.

cluster-UID/volumes/NAMESPACE/CLAIM/REPOSITORY/   a restic repository, as in an export
cluster-UID/indexes/volumes/NUMBER.json           names every file of the complete backups, and has their `Contents`
"""

from __future__ import annotations

import re
from bisect import bisect_right, insort
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, NamedTuple

from kairos_core import PeerId, ProtocolError
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.index import Index, cluster_directory
from kairos_sdk.offsite.retention import retained
from kairos_sdk.retention import RetentionSettings
from kairos_volumes.catalog.layout import rank, repository_of
from kairos_volumes.holding.retention import are_before
from kairos_volumes.offsite.report import LATE
from kairos_volumes.record import CLAIM, Record, latest_date

KIND = "volumes"

KEPT_INDEXES = 3
"""Indexes that stay in the copy, as in `delete_old_indexes`. A file is deleted only when none of them names it."""

_FILE = re.compile(
    rf"[^/]+/{KIND}/(?P<claim>{CLAIM.pattern})/[^/]+/"
    r"(?P<path>config|(data/[0-9a-f]{2}|index|keys|locks|snapshots)/[0-9a-f]{64}|kairos/[0-9a-f]{8}\.(json|list))"
)


class Copied(NamedTuple):
    """A complete backup in the copy, and the writer's Unix time when it was added."""

    record: Record
    time: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """The plugin's part of an index. Files have their full names in the store."""

    backups: Sequence[Copied] = ()
    """The last one that was added comes first."""
    unused: Mapping[str, int] = field(default_factory=dict)
    """The files that wait for deletion, with the number of indexes in a row that have not named them."""
    protected: Collection[str] = frozenset()
    """The files that an unreadable index may name, such as one for an earlier operator key. They are never deleted."""
    damaged: Collection[str] = frozenset()
    """The files whose download did not match their hash, until they are written again."""
    obeyed: Collection[str] = frozenset()
    """The orders to forget backups that need no more work. So none affects later backups, whatever the clocks say."""

    def to_json(self) -> dict[str, Any]:
        return {
            "backups": [{"record": each.record.to_json(), "time": each.time} for each in self.backups],
            "unused": dict(self.unused),
            "protected": sorted(self.protected),
            "damaged": sorted(self.damaged),
            "obeyed": sorted(self.obeyed),
        }

    @staticmethod
    def of(index: Index | None) -> Contents:
        """Read an authentic index. Raises OperationError, since skipping a backup would make its files look unused."""
        if index is None:
            return Contents()
        content = index.content
        try:
            return Contents(
                backups=[Copied(Record.from_json(each["record"]), int(each["time"])) for each in content["backups"]],
                unused={name: int(count) for name, count in content["unused"].items()},
                protected=frozenset(content["protected"]),
                damaged=frozenset(content["damaged"]),
                obeyed=frozenset(content.get("obeyed", ())),
            )
        except ProtocolError, ValueError, TypeError, LookupError, AttributeError:
            raise OperationError("this version cannot read the copy's list of volumes. Upgrade Kairos") from None


def volumes_directory(cluster_uid: str) -> str:
    """Return the directory with all repositories of a cluster."""
    return f"{cluster_directory(cluster_uid)}/{KIND}"


def repository_in(cluster_uid: str, record: Record) -> str:
    """Return the directory of a backup's repository."""
    return f"{volumes_directory(cluster_uid)}/{repository_of(record)}"


def claim_of(name: str) -> str:
    """Return the claim of a file in the store, or "" if Kairos writes no file with such a name."""
    match = _FILE.fullmatch(name)
    return match["claim"] if match else ""


def kept_backups(
    backups: Sequence[Copied],
    wanted: Collection[tuple[str, str]],
    retention: RetentionSettings,
    moments: Collection[int] = (),
) -> list[Copied]:
    """Return the backups that have not expired, in their order. `wanted` are claims and IDs that a restore may need.

    `moments` are the times of the copy's backups of the cluster's objects. Each keeps the volumes of its time.

    Only newer backups of the same claim make a backup expire. So a claim that is deleted, offline, or created again
    with no data keeps all that it has. The writer's time counts, because a node can put any time into a record.
    """
    lines: dict[tuple[str, str], list[Copied]] = {}
    for each in backups:
        lines.setdefault((each.record.claim, each.record.uid), []).append(each)
    kept = {each for each in backups if (each.record.claim, each.record.id) in wanted}
    for line in lines.values():
        kept.update(retained(line, lambda each: each.time, retention))
        records = [each.record for each in line]
        names = _needed_for_restore(records).union(*map(_needed_for_restore, _candidates_at(records, moments)))
        kept.update(each for each in line if each.record.id in names)
    # The claims of a pod are restored from one freeze, even if the copy of one of them has failed since.
    freezes = {_freeze(each.record) for each in kept if each.record.group}
    return [each for each in backups if each in kept or _freeze(each.record) in freezes]


def _candidates_at(records: Sequence[Record], moments: Collection[int]) -> Iterator[list[Record]]:
    """For each moment, yield those of `taken_by` that a restore may choose: each node's last backup, and last good one.

    The newest comes first. One pass serves all moments, because a year has hundreds of both.
    """
    by_time = attrgetter("time")
    dated = sorted(records, key=lambda each: (each.date, each.time))
    counts = {bisect_right(dated, moment, key=attrgetter("date")) for moment in moments}
    last: dict[PeerId, Record] = {}
    good: dict[PeerId, list[Record]] = {}
    for count, record in enumerate(dated, 1):
        last[record.author] = record
        if record.is_good:
            insort(good.setdefault(record.author, []), record, key=by_time)
        if count in counts:
            candidates = list(last.values())
            for author, found in good.items():
                if end := bisect_right(found, last[author].time, key=by_time):
                    candidates.append(found[end - 1])
            yield sorted(candidates, key=lambda each: (-each.time, each.date))


def _needed_for_restore(newest_first: Sequence[Record]) -> set[str]:
    """Return the IDs of the newest backup, and of those that a restore offers if it is doubtful."""
    if not newest_first:
        return set()
    newest = newest_first[0]
    good = next((each for each in newest_first if each.is_good), newest)
    return {newest.id, good.id, newest.last_good, newest.before_break}


def is_forgotten(backup: Copied, before: float, unix_now: float) -> bool:
    """Return True if an order to forget the backups from `before` a time means this one.

    The writer's clock must agree, because a node whose clock is behind makes new backups look old.
    """
    taken = latest_date(backup.record.time, backup.record.clock, before, unix_now)
    return are_before([taken, backup.time - LATE], before, unix_now)


def _freeze(record: Record) -> tuple[object, str]:
    return record.author, record.group


def count_unused(unnamed: Iterable[str], before: Mapping[str, int], unfinished: Collection[str]) -> dict[str, int]:
    """Return `Contents.unused`, given the stored files that the new index neither names nor protects.

    The new files of an `unfinished` claim may be the start of an upload, which the next run continues.
    """
    return {
        name: min(before.get(name, 0) + 1, KEPT_INDEXES)
        for name in unnamed
        if (claim := claim_of(name)) and (name in before or claim not in unfinished)
    }


def deletable(unused: Mapping[str, int]) -> list[str]:
    """Return the files that no retained index names, in an order after which restic can open what is left."""
    return in_deletion_order(name for name, count in unused.items() if count >= KEPT_INDEXES)


def in_deletion_order(names: Iterable[str]) -> list[str]:
    """Sort the files of repositories so that none is deleted before a file that needs it. Others are left out."""
    matches = filter(None, map(_FILE.fullmatch, names))
    return [match[0] for match in sorted(matches, key=lambda match: -rank(match["path"]))]
