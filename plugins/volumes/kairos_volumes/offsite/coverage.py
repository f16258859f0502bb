"""Says how old and how complete the copy of the volumes is, and which volumes it gets first. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kairos_volumes.catalog.backups import Backup, Document
from kairos_volumes.offsite.contents import Copied


class Coverage(NamedTuple):
    """The Unix time of the `oldest` volume that a restore would get, or 0, and the number of those `lacking`."""

    oldest: int = 0
    lacking: int = 0


def coverage_of(volumes: Sequence[Document], backups: Sequence[Copied]) -> Coverage:
    """Judge the copy by the newest complete backup of each volume."""
    complete = sorted((each for each in backups if not each.record.missing), key=lambda each: each.record.time)
    # A backup is at least as old as its copy, whatever the clock of its node has said.
    dates = {(each.record.claim, each.record.uid): min(each.record.date, each.time) for each in complete}
    found = [dates[key] for each in volumes if (key := (each["claim"], each["uid"])) in dates]
    return Coverage(oldest=min(found, default=0), lacking=len(volumes) - len(found))


def smallest_first(volumes: Sequence[Document], latest: Mapping[str, Sequence[Backup]]) -> list[list[Document]]:
    """Group the volumes that are frozen together. Small groups come first, so that they wait for no large one."""
    groups: dict[str, list[Document]] = {}
    for each in sorted(volumes, key=lambda each: each["claim"]):
        groups.setdefault(each.get("freeze_group") or each["claim"], []).append(each)
    sizes = {claim: backups[0].record.size for claim, backups in latest.items()}
    return sorted(groups.values(), key=lambda group: sum(sizes.get(each["claim"], 0) for each in group))
