"""Decides which backups an export copies, and what it must say about the others. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from kairos_volumes.catalog.backups import Backup, Document, format_time
from kairos_volumes.catalog.origins import Origins


def wanted_ids(origins: Origins, latest: Mapping[str, Sequence[Backup]]) -> dict[str, set[str]]:
    """Return the IDs to export for each claim, given its latest backups with the newest first.

    Claims that are frozen together share the IDs of their groups, because a restore needs all of them from one moment.
    """
    wanted: dict[str, set[str]] = {}
    shared: dict[str, set[str]] = {}
    for claim, backups in latest.items():
        records = [each.record for each in _starting_points(origins, backups)]
        named = {name for each in records for name in (each.last_good, each.before_break) if name}
        wanted[claim] = named | {each.id for each in records}
        if group := origins.volumes.get(claim, {}).get("freeze_group"):
            ids = shared.setdefault(group, set())
            ids.update(named, (each.group for each in records if each.group))
    for claim, ids in wanted.items():
        ids.update(shared.get(origins.volumes.get(claim, {}).get("freeze_group", ""), ()))
    return wanted


def _starting_points(origins: Origins, backups: Sequence[Backup]) -> Iterator[Backup]:
    """Yield the newest backup and the newest good one of each line of backups that a restore might want."""
    if (newest := origins.newest(backups)) is None:
        return
    lines: dict[object, list[Backup]] = {}
    for each in filter(origins.is_credible, backups):
        lines.setdefault((each.record.author, each.record.uid), []).append(each)
    for line in lines.values():
        # Without an owner, nothing says which author is right. With one, a former owner matters only if it is ahead.
        if not origins.is_by_owner(newest) or line[0].record.time >= newest.record.time:
            yield line[0]
            yield from [each for each in line if each.record.is_good][:1]
    good = [each for each in backups if origins.is_by_owner(each) and each.record.is_good]
    yield from good[:1]


def reason_for_no_backup(volume: Document) -> str:
    """Return why a volume needs no backup, or ""."""
    if volume["mode"] == "no":
        return "it is excluded from backups"
    if volume["unsupported"]:
        return str(volume["unsupported"])
    if not (volume["node"] or volume["machines"] or volume.get("is_lost")):
        return "no pod has used it yet"
    return ""


def gap_of(volume: Document, exported: Collection[Backup]) -> str:
    """Return what the export lacks of a volume that should have a backup, or ""."""
    times = [each.record.time for each in exported if each.record.uid == volume["uid"]]
    reported = (volume["report"] or {}).get("time", 0)
    if reported > max(times, default=0):
        return f"no online machine has delivered its backup of {format_time(reported)}"
    if not times:
        return f"it {volume['problem']['reason']}" if volume["problem"] else "no online machine has a backup of it"
    return ""


def warnings_of(volume: Document, exported: Collection[Backup], unix_now: float) -> Iterator[str]:
    """Yield what is wrong with the exported backups of a volume, although they are the best that exist."""
    newest = max((each.record for each in exported), key=lambda record: record.time)
    report = volume["report"]
    if report is None or unix_now > report["deadline"]:
        yield f"its next backup is late; the newest one is from {format_time(newest.date)}"
    if newest.missing:
        yield f"the backup {newest.id} is incomplete: {newest.missing}"
    if newest.break_reason:
        yield f"the backup {newest.id} follows a break in the data: {newest.break_reason}"
