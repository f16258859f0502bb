"""Says which volumes lack a good backup, why, and what to do. No I/O."""

from __future__ import annotations

import json
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from kairos_core import Member
from kairos_core.cluster.machine_names import safe_name
from kairos_core.model import Command, Remedy
from kairos_volumes import finding_kinds
from kairos_volumes.advice import mount_or_restore, restore_if, start_or_restore
from kairos_volumes.claims import BACKUP, MACHINES
from kairos_volumes.topics import MAX_ENTRY
from kairos_volumes.volume import Report, Volume

FIRST_REPORT = 120.0
"""Seconds in which a node reports on a new volume."""

LONGEST_SWITCH = 600.0
"""Seconds for which a restore or a move may keep pods stopped. They wait only for the last changes to be copied."""

REPORT_MARGIN = 120
"""Seconds that a master has to report a backup that has become late. It looks once a minute."""

UNSUPPORTED = "volume-unsupported"


class Problem(NamedTuple):
    """`reason` continues the words "the volume NAME". If it `is_wrong`, the status of the cluster fails.

    `code` is that of its finding. It does not depend on the cause, which may change while the problem lasts.
    """

    is_wrong: bool
    reason: str
    remedy: str
    code: str = ""

    @property
    def commands(self) -> list[str]:
        """The commands that the remedy names."""
        return list(Remedy(self.remedy).commands)

    def to_json(self) -> dict[str, Any]:
        """Return the fields and the commands."""
        return {**self._asdict(), "remedy": str(self.remedy), "commands": self.commands}


_SLOW_LINE = "its data changes faster than the line to its holder can carry within p2p.volumes.interval"
_FASTER = (
    "raise p2p.volumes.interval, or the holder's p2p.volumes.offsite_speed_mb if the line is faster than that. Or keep "
    f"caches and logs in a claim with the annotation {BACKUP}=no"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """A master's facts about one volume. `members` are short peer IDs, and `known_for` is in seconds."""

    volume: Volume
    report: Report | None
    owner: str
    is_online: bool
    members: Collection[str]
    is_enabled: bool
    known_for: float
    unix_now: float
    ordered: Collection[str] = ()
    """The UIDs of the claims that have a restore order."""
    absent_targets: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    """By the UID of a claim, the peer ID and the name of an offline machine that its order restores it on."""
    switching_for: float = 0.0
    """Seconds since this master has seen the volume withdrawn from its pods."""
    outside: Collection[str] = ()
    """The claims whose copy outside the cluster is current."""
    offline: str = ""
    """The result of `offline_holders`."""
    is_removed: bool = False
    """True if its machine is no member, and its Node is deleted."""
    was_never_backed_up: bool = False
    """True if its machine's last report has said so. The reports of a removed machine are hidden."""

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

    @property
    def until(self) -> int | None:
        """The Unix time until which a report on this volume holds. None if time alone does not change it."""
        if self.volume.mode == "no" or self.report is None or self.unix_now > self.report.deadline:
            return None
        return min(self.report.deadline, 1 << 35) + REPORT_MARGIN  # the ledger cannot store every number


def facts_of(volume: Volume, owner: Member | None, report: object, **cluster: Any) -> Facts:
    """Return the facts about a volume, given the machine that has its data and what that machine has published."""
    name, is_online = (safe_name(owner.name, owner.peer), owner.alive) if owner else (volume.node, False)
    return Facts(volume=volume, report=Report.from_json(report), owner=name, is_online=is_online, **cluster)


def problem_of(it: Facts) -> Problem | None:
    """Return the most important problem of a volume. Those that keep its pods from starting come first."""
    volume = it.volume
    if volume.is_switching:
        return _of_switching(it)
    if volume.is_stranded:
        return _of_stranded(it)
    if volume.is_lost:
        advice = (
            "Create that again, which keeps its files. Or go back to a backup, without the writes since then: delete "
            "the claim and create it again, start its pod, and run: "
        )
        reason = f"is Lost: its PersistentVolume {volume.name} was deleted"
        return Problem(True, reason, Remedy(advice, _restore(volume)), code=finding_kinds.LOST.code)
    if volume.mode == "no":
        return None
    if problem := _of_setup(it):
        return problem
    return (_of_data(it) or _of_backups(it)) if volume.owner else _without_owner(it)


def _of_switching(it: Facts) -> Problem:
    """A backup of the cluster can bring back the middle of a move whose order the network does not have."""
    volume = it.volume
    if volume.uid in it.absent_targets:
        peer, name = it.absent_targets[volume.uid]
        way_out = _restore(volume) if peer == volume.owner else Command(f"kairos node remove {name}")
        reason = f"is being restored or moved, and its pods are stopped until {name} is online"
        remedy = Remedy(f"switch {name} on. If it is lost: ", way_out)
        return Problem(True, reason, remedy, code=finding_kinds.SWITCH_STUCK.code)
    if volume.uid in it.ordered and it.switching_for > LONGEST_SWITCH:
        reason = f"is being restored or moved, and its pods are stopped for over {LONGEST_SWITCH / 60:.0f} minutes"
        cancel = Command(f"kairos volume cancel {volume.claim}")
        remedy = Remedy("fix what `", Command("kairos volume list"), "` says that it waits for, or run: ", cancel)
        return Problem(True, reason, remedy, code=finding_kinds.SWITCH_STUCK.code)
    if volume.uid in it.ordered:
        reason = "is being restored or moved, so its pods are stopped"
        return Problem(False, reason, Command("kairos volume list"), code="volume-switching")
    reason = "is left from a restore or a move that no master continues, so its pods cannot start"
    remedy = Remedy("this asks before it replaces any file that the backup lacks: ", _restore(volume))
    return Problem(True, reason, remedy, code=finding_kinds.SWITCH_ABANDONED.code)


def _of_stranded(it: Facts) -> Problem:
    volume = it.volume
    if it.is_removed:
        return _of_removed_machine(it)
    cause = f"its machine is gone, or is no longer the Node {volume.node}"
    start = f"If {it.owner} is only off, switch it on. "
    if volume.mode == "no":
        remedy = Remedy(start, "If it is lost, go on with an empty directory: ", _restore(volume))
        return Problem(
            False, f"is stranded, and is excluded from backups: {cause}", remedy, code=finding_kinds.STRANDED.code
        )
    keep = Command(f"kubectl annotate pv {volume.name} {MACHINES}-")
    reinstalled = Remedy("If it was reinstalled and still has the files, run `", keep, "`. ")
    remedy = Remedy(start, reinstalled, restore_if("the files are lost", volume.claim))
    return Problem(it.is_enabled, f"is stranded: {cause}", remedy, code=finding_kinds.STRANDED.code)


def _of_removed_machine(it: Facts) -> Problem:
    """A removed machine does not come back if it is switched on."""
    volume = it.volume
    code = finding_kinds.STRANDED.code
    cause = f"its machine {it.owner} was removed"
    if volume.mode == "no":
        remedy = Remedy("go on with an empty directory: ", _restore(volume))
        return Problem(False, f"is stranded, and is excluded from backups: {cause}", remedy, code=code)
    anew = "delete the claim and create it again, which gives an empty volume"
    if it.was_never_backed_up:
        advice = f"copy its files from that machine's disk if you can. Then {anew}"
        return Problem(it.is_enabled, f"is stranded, and has no backup: {cause}", advice, code=code)
    remedy = Remedy(f"Without a backup, {anew}. ", restore_if("it has one", volume.claim))
    return Problem(it.is_enabled, f"is stranded: {cause}", remedy, code=code)


def _of_setup(it: Facts) -> Problem | None:
    """Return why no backup of a volume is even attempted."""
    volume = it.volume
    if volume.unsupported:
        remedy = Remedy("use the tools of its storage; to hide this note: ", _exclude(volume))
        return Problem(False, f"has no backup, because {volume.unsupported}", remedy, code=UNSUPPORTED)
    if not it.is_enabled:
        reason = "has no backup, because backups of volumes are off"
        return Problem(False, reason, Command("kairos volume enable"), code="volume-backups-off")
    return None


def _either(condition: str, command: Command, *otherwise: str) -> Remedy:
    """Return advice with two ways. The first command is quoted, because a period could be read as a part of it."""
    return Remedy(f"{condition}, run `", command, "`. Otherwise, ", *otherwise)


def _exclude(volume: Volume) -> Command:
    namespace, _, name = volume.claim.partition("/")
    return Command(f"kubectl -n {namespace} annotate pvc {name} {BACKUP}=no")


def _restore(volume: Volume) -> Command:
    return Command(f"kairos volume restore {volume.claim}")


def _back_up_again(volume: Volume) -> Remedy:
    return Remedy("fix the cause, then run: ", Command(f"kairos volume backup {volume.claim}"))


def _of_data(it: Facts) -> Problem | None:
    """Return why the data is gone, or why a restore of the newest backup may not bring it back."""
    report = it.report or Report()
    volume = it.volume
    if report.lacks_directory and it.is_online:
        kind = finding_kinds.BACKUP_FAILED if it.is_recent else finding_kinds.BACKUP_LATE
        reason = f"lacks its data on {it.owner}: {report.error}"
        return Problem(not it.is_recent, reason, mount_or_restore(volume.claim), code=kind.code)
    if report.break_reason:
        accept = Command(f"kairos volume backup {volume.claim} --accept")
        restore = Command(f"{_restore(volume)} {report.before_break}".strip())
        exclude = Remedy("if it needs no backups, run `", _exclude(volume), "`. ")
        back = "To get the earlier data back, and set the present data aside: "
        remedy = _either("if the present data is right", accept, exclude, back, restore)
        return Problem(
            True, f"has a break in its data: {report.break_reason}", remedy, code=finding_kinds.DATA_BREAK.code
        )
    if report.missing:
        again = Command(f"kairos volume backup {volume.claim}")
        remedy = Remedy("fix the cause, and run `", again, "`. ", restore_if("its disk is failing", volume.claim))
        return Problem(
            True, f"has an incomplete backup: {report.missing}", remedy, code=finding_kinds.BACKUP_INCOMPLETE.code
        )
    return None


def _without_owner(it: Facts) -> Problem | None:
    if not it.volume.node or it.known_for <= FIRST_REPORT:
        return None  # no pod has used it yet, or its Node is too new to have a record
    reason = f"has no backup, because no machine of Kairos is the Node {it.volume.node}"
    return Problem(True, reason, Command("kairos doctor"), code=finding_kinds.NO_MACHINE.code)


def _of_backups(it: Facts) -> Problem | None:
    report = it.report or Report()
    again = _back_up_again(it.volume)
    since = "since it has moved" if "," in it.volume.machines else "yet"
    if report.time:
        since = time.strftime("since %Y-%m-%d %H:%M UTC", time.gmtime(report.time))
    elif it.report is None and not it.is_online:  # the machine's report has expired
        since = "of its latest data"
    if not it.is_recent:
        reason = ""
        remedy = again
        if not it.is_online:
            reason = f"{it.owner} is offline"
            remedy = start_or_restore(it.owner, it.volume.claim)
        elif it.report is None and it.known_for > FIRST_REPORT:
            reason = f"{it.owner} does not run the plugin volumes"
            remedy = Command("kairos upgrade agent ARCHIVE")
        elif report.error or (report.time and not it.copies):
            reason = report.error or "its holders have left the cluster"
        elif report.is_line_slow:
            reason = _SLOW_LINE
            remedy = Remedy(_FASTER)
        elif it.report and it.unix_now > report.deadline:
            reason = f"{it.owner} is late, or has p2p.volumes.enable off"
            remedy = Command(f"kairos logs {it.owner}")
        return (
            Problem(True, f"has no backup {since}: {reason}", remedy, code=finding_kinds.BACKUP_LATE.code)
            if reason
            else None
        )
    return _of_recent_backup(it, report)


def _of_recent_backup(it: Facts, report: Report) -> Problem | None:
    again = _back_up_again(it.volume)
    is_only_own = it.copies == [it.volume.owner[-8:]]
    if report.error:
        place = " only on its own machine" if is_only_own else ""
        reason = f"has a backup{place}, but the last attempt had a problem: {report.error}"
        return Problem(False, reason, again, code=finding_kinds.BACKUP_FAILED.code)
    if report.is_line_slow:
        return Problem(False, f"has copies that fall behind: {_SLOW_LINE}", _FASTER, code=finding_kinds.LINE_SLOW.code)
    if report.live and it.volume.mode != "live":
        reason = f"has a backup that may be inconsistent, because {report.live}"
        return Problem(False, reason, again, code="volume-backup-inconsistent")
    if report.follower and it.is_online:  # otherwise the holder makes the copy, and reports if that fails
        reason = f"has one copy of its newest backup. The second one is on its way to {report.follower}"
        remedy = Remedy("to see which backups have arrived: ", Command(f"kairos volume list {it.volume.claim}"))
        return Problem(False, reason, remedy, code="volume-copy-pending")
    return _of_own_copy(it) if is_only_own else None


def _of_own_copy(it: Facts) -> Problem | None:
    """Return the problem of a volume whose newest backup no other machine has."""
    is_outside = it.volume.claim in it.outside
    mirror = Command("kairos backup mirror DESTINATION")
    if not it.is_online:
        reason = f"has its newest backup only on its own machine, and {it.owner} is offline"
        return Problem(False, reason, start_or_restore(it.owner, it.volume.claim), code="volume-no-copy")
    if it.offline and is_outside:
        reason = f"has its newest backup on no other machine, because {it.offline}. Its outside copy is current"
        return Problem(False, reason, "start another machine", code="volume-one-copy")
    if it.offline:
        reason = f"has its newest backup only on its own machine, because {it.offline}"
        return Problem(False, reason, Remedy("start another machine, or run: ", mirror), code="volume-no-copy")
    if is_outside:
        return None
    remedy = Remedy("add a machine, or run: ", mirror)
    return Problem(False, "has backups only on its own machine", remedy, code="volume-no-copy")


def summarize(facts: Sequence[Facts]) -> Mapping[str, Any] | None:
    """Return the master's ledger entry on the health of the volumes. The worst problems come first."""
    wanted = [it for it in facts if it.volume.mode != "no"]
    found = [(it.volume.claim, problem) for it in facts if (problem := problem_of(it))]
    if not (wanted or found):
        return None
    found.sort(key=lambda each: (not each[1].is_wrong, each[0]))
    listed = fitting_problems(_row(claim, problem) for claim, problem in found)
    recent = sum(it.is_recent for it in wanted)
    return {"count": len(wanted), "recent": recent, **listed, "more": len(found) - len(listed["problems"])}


def _row(claim: str, problem: Problem) -> list[Any]:
    details = {"code": problem.code, "commands": problem.commands}
    return [claim, problem.is_wrong, f"the volume {claim} {problem.reason}", str(problem.remedy), details]


def unsupported_row(reason: str, count: int) -> list[Any]:
    """Return one row for several volumes that Kairos cannot back up for the same reason."""
    hide = f"use the tools of their storage. To hide this note, annotate their claims with {BACKUP}=no. See: "
    remedy = Remedy(hide, Command("kairos volume list"))
    details = {"code": UNSUPPORTED, "subject": reason, "commands": list(remedy.commands)}
    return ["", False, f"each of {count} volumes has no backup, because {reason}", str(remedy), details]


def fitting_problems(rows: Iterable[Sequence[Any]]) -> dict[str, list[Any]]:
    """Return the keys `problems` and `details` of the entry, for the rows that fit. A row ends with its details."""
    problems = []
    details = []
    room = MAX_ENTRY
    for row in rows:
        if (room := room - len(json.dumps(row))) > 0:
            problems.append(list(row[:-1]))
            details.append(row[-1])
    return {"problems": problems, "details": details} if problems else {"problems": []}
