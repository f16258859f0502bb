"""Says which volumes lack a good backup, why, and what to do. No I/O."""

from __future__ import annotations

import json
import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from kairos_core import Member, safe_name
from kairos_volumes.claims import BACKUP, MACHINES
from kairos_volumes.topics import MAX_ENTRY
from kairos_volumes.volume import Report, Volume

FIRST_REPORT = 120.0
"""Seconds in which a node reports on a new volume."""

_AGAIN = "fix the cause, then run: kairos volume backup"


class Problem(NamedTuple):
    """`reason` continues the words "the volume NAME". If it `is_wrong`, the status of the cluster fails."""

    is_wrong: bool
    reason: str
    remedy: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """A master's facts about one volume. `members` are short peer IDs, and `known_for` is in seconds."""

    volume: Volume
    report: Report | None
    owner: str
    is_online: bool
    members: Collection[str]
    is_enabled: bool
    has_key: bool
    known_for: float
    unix_now: float

    @property
    def copies(self) -> list[str]:
        """The holders of the newest backup that are still members."""
        return [each for each in self.report.holders.split() if each in self.members] if self.report else []

    @property
    def is_recent(self) -> bool:
        """True if the volume's newest backup is complete, and is not late."""
        if self.report is None or self.report.missing:
            return False
        return bool(self.report.time and self.unix_now <= self.report.deadline and self.copies)


def facts_of(volume: Volume, owner: Member | None, report: object, **cluster: Any) -> Facts:
    """Return the facts about a volume, given the machine that has its data and what that machine has published."""
    name, is_online = (safe_name(owner.name, owner.peer), owner.alive) if owner else (volume.node, False)
    return Facts(volume=volume, report=Report.from_json(report), owner=name, is_online=is_online, **cluster)


def problem_of(it: Facts) -> Problem | None:
    """Return the most important problem of a volume."""
    volume = it.volume
    (namespace, _, name) = it.volume.claim.partition("/")
    hide = f"to hide this note: kubectl -n {namespace} annotate pvc {name} {BACKUP}=no"
    if volume.is_switching or volume.is_lost or volume.mode == "no":
        return _of_claim(volume)
    if volume.unsupported:
        return Problem(False, f"has no backup, because {volume.unsupported}", f"use the tools of its storage; {hide}")
    if not it.has_key:
        return Problem(False, "has no backup, because the network has no operator key", "kairos operator create")
    if volume.is_stranded:
        remedy = (  # the dashboard offers the last command for copying
            f"to go on with the directory that the node has now: kubectl annotate pv {volume.name} {MACHINES}- "
            f"Otherwise, to get the data back: kairos volume restore {volume.claim}"
        )
        return Problem(it.is_enabled, f"is stranded: its data was on a machine that is no longer {volume.node}", remedy)
    if not it.is_enabled:
        return Problem(False, "has no backup, because backups of volumes are off", "kairos volume enable")
    return (_of_data(it) or _of_backups(it)) if volume.owner else _without_owner(it)


def _of_claim(volume: Volume) -> Problem | None:
    """Return a problem that keeps the pods from starting, whether the volume has backups or not."""
    if volume.is_switching:
        return Problem(False, "is being restored or moved, so its pods are stopped", "kairos volume list")
    if volume.is_lost:
        remedy = (
            "Create that again. Or delete the claim and create it again, start its pod, and then run: "
            f"kairos volume restore {volume.claim}"
        )
        return Problem(True, f"is Lost: its PersistentVolume {volume.name} was deleted", remedy)
    if volume.is_stranded:
        reason = f"is stranded, and is excluded from backups: its data was on a machine that is no longer {volume.node}"
        return Problem(False, reason, f"to go on with an empty directory: kairos volume restore {volume.claim}")
    return None


def _of_data(it: Facts) -> Problem | None:
    """Return why a restore of the newest backup may not bring the application's data back."""
    report = it.report or Report()
    claim = it.volume.claim
    if report.break_reason:
        remedy = (
            f"if the present data is right: kairos volume backup {claim} --accept "
            f"Otherwise, to get the earlier data back: kairos volume restore {claim} {report.before_break}"
        )
        return Problem(True, f"has a break in its data: {report.break_reason}", remedy.strip())
    if report.missing:
        remedy = f"if its disk is failing: kairos volume restore {claim} Otherwise, {_AGAIN} {claim}"
        return Problem(True, f"has an incomplete backup: {report.missing}", remedy)
    return None


def _without_owner(it: Facts) -> Problem | None:
    if not it.volume.node or it.known_for <= FIRST_REPORT:
        return None  # no pod has used it yet, or its Node is too new to have a record
    return Problem(True, f"has no backup, because no machine of Kairos is the Node {it.volume.node}", "kairos doctor")


def _of_backups(it: Facts) -> Problem | None:
    report = it.report or Report()
    claim = it.volume.claim
    again = f"{_AGAIN} {claim}"
    since = "since it has moved" if "," in it.volume.machines else "yet"
    if report.time:
        since = time.strftime("since %Y-%m-%d %H:%M UTC", time.gmtime(report.time))
    if not it.is_recent:
        reason = ""
        remedy = again
        if not it.is_online:
            reason = f"{it.owner} is offline"
            remedy = f"if it is lost: kairos volume restore {claim}"
        elif it.report is None and it.known_for > FIRST_REPORT:
            reason = f"{it.owner} does not run the plugin volumes"
            remedy = "kairos upgrade agent ARCHIVE"
        elif report.error or (report.time and not it.copies):
            reason = report.error or "its holders have left the cluster"
        elif it.report and it.unix_now > report.deadline:
            reason = f"{it.owner} is late, or has p2p.volumes.enable off"
            remedy = f"kairos logs {it.owner}"
        return Problem(True, f"has no backup {since}: {reason}", remedy) if reason else None
    if report.error:
        return Problem(False, f"has a backup, but the last attempt had a problem: {report.error}", again)
    if report.live and it.volume.mode != "live":
        return Problem(False, f"has a backup that may be inconsistent, because {report.live}", again)
    if it.copies == [it.volume.owner[-8:]]:
        return Problem(
            False, "has backups only on its own machine", "add a machine, or run: kairos volume export DIRECTORY"
        )
    return None


def summarize(facts: Sequence[Facts]) -> Mapping[str, Any] | None:
    """Return the master's ledger entry on the health of the volumes. The worst problems come first."""
    wanted = [it for it in facts if it.volume.mode != "no"]
    found = [(it.volume.claim, problem) for it in facts if (problem := problem_of(it))]
    rows: list[list[object]] = []
    room = MAX_ENTRY
    for claim, (is_wrong, reason, remedy) in sorted(found, key=lambda each: (not each[1].is_wrong, each[0])):
        row: list[object] = [claim, is_wrong, f"the volume {claim} {reason}", remedy]
        if (room := room - len(json.dumps(row))) > 0:
            rows.append(row)
    recent = sum(it.is_recent for it in wanted)
    if not (wanted or found):
        return None
    return {"count": len(wanted), "recent": recent, "problems": rows, "more": len(found) - len(rows)}
