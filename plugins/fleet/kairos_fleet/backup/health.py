"""Describes how well the cluster is backed up, for the status, the doctor, the dashboard and the metrics. No I/O."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from kairos_core import Finding, Metric, Severity
from kairos_core.model import Command, FindingKind, Remedy
from kairos_fleet.backup.record import Break, Record
from kairos_sdk.text import format_age

CHECK = "backup"

GRACE = 120.0
"""Seconds that a new backup may lack a copy, and that a starting node tolerates an old backup, without a warning."""

_BACKUP_FAILING = FindingKind("backup-failing", delay=600, notifies_as_note=True)
_BACKUP_TOO_OLD = FindingKind("backup-too-old", delay=600)
_DATA_BREAK = FindingKind("cluster-data-break")
_WAIT_FOR_MASTER = Remedy("a master takes a new one as soon as it is ready. See: ", Command("kairos status --watch"))


@dataclass(frozen=True, slots=True, kw_only=True)
class Health:
    """The state of the backups at the Unix time `now`.

    `newest` is the newest good backup, and `copies` names the live machines other than its master that hold it.
    `error` says why a master cannot take backups, and `copy_error` why it cannot pass them on.
    """

    now: float
    newest: Record | None = None
    data_break: Break | None = None
    copies: Sequence[str] = ()
    error: str = ""
    copy_error: str = ""
    is_reachable: bool = True  # a machine that holds `newest` answers
    is_expected: bool = False  # a master takes backups
    is_enabled: bool = True
    is_starting: bool = False
    has_ready_master: bool = True  # only such a master can take a backup
    is_external: bool = False  # a master takes no backups, because the data is in an external database
    tested: int = 0  # the Unix time of the last passed `kairos backup test`
    has_other_machines: bool = True  # that could hold a copy
    offline: Sequence[str] = ()  # the names of those, if none is online

    @property
    def is_old(self) -> bool:
        """True if the last two scheduled backups are missing.

        Also True if the newest backup is dated far in the future, which means that a clock is wrong.
        """
        return self.newest is not None and abs(self.now - self.newest.time) > 2 * self.newest.interval + GRACE

    @property
    def is_only_on_master(self) -> bool:
        """True if there are backups, and the cluster has no other machine that could hold a copy."""
        return self.newest is not None and not (self.copies or self.has_other_machines)

    def facts(self) -> Mapping[str, str]:
        """Return the line about backups for `kairos status`."""
        if self.is_external and self.newest is None:
            return {CHECK: "none, because the cluster's data is in an external database"}
        if self.newest is None:
            return {CHECK: "none yet"} if self.is_expected else {}
        age = self._age(self.newest) + (" (too old)" if self.is_old and self.is_enabled else "")
        where = f"copies on {', '.join(self.copies)}" if self.copies else "no copy off the master"
        if not self.is_reachable:
            where = "no holder answers"
        text = f"{age}, {where}; volumes are separate"
        if self.newest.snapshot.is_external:
            text += "; the objects are only in the external database"
        if self.newest.omitted:
            text += f"; it lacks {self.newest.omitted}"
        if 0 < self.tested < 1 << 35:
            text += f"; last passed test: {time.strftime('%Y-%m-%d', time.gmtime(self.tested))}"
        return {CHECK: text}

    def metrics(self) -> Sequence[Metric]:
        """Return the Prometheus gauges for backups. Before the first backup, only the number of copies is reported."""
        copies = Metric("backup_copies", "Copies of the newest backup off its master", len(self.copies))
        if self.newest is None:
            return (copies,) if self.is_expected else ()
        interval = Metric("backup_interval_seconds", "Time between two scheduled backups", self.newest.interval)
        return (
            copies,
            Metric("backup_age_seconds", "Age of the newest good backup", max(0.0, self.now - self.newest.time)),
            Metric("backup_size_bytes", "Size of the newest good backup", self.newest.blob.size),
            *([interval] if self.is_enabled else []),
        )

    def findings(self) -> Sequence[Finding]:
        """Return the warnings or, if there are none, the age of the newest backup."""
        warnings = tuple(self._warnings()) if self.is_enabled else ()
        if self.data_break:
            warnings = (_break_finding(self.data_break), *warnings)
        return warnings or tuple(Finding(CHECK, Severity.OK, text) for text in self.facts().values())

    def _warnings(self) -> Iterator[Finding]:
        newest = self.newest
        if self.error:
            severity = Severity.WRONG if newest is None or self.is_old else Severity.NOTE
            yield Finding(
                CHECK,
                severity,
                f"backups fail on the master {self.error}",
                Remedy("fix the cause of the failed backups, then run: ", Command("kairos backup create")),
                kind=_BACKUP_FAILING,
            )
        if newest is None:
            return
        if newest.omitted:
            remedy = "keep your own copy, because a restore on another machine needs it"
            yield Finding(
                CHECK,
                Severity.NOTE,
                f"the newest backup does not include {newest.omitted}",
                remedy,
                code="backup-incomplete",
            )
        if self.is_old and not self.is_starting:
            message = f"the newest backup is too old: it was taken {self._age(newest)}"
            advice = Command("kairos backup create") if self.has_ready_master else _WAIT_FOR_MASTER
            yield Finding(CHECK, Severity.WRONG, message, advice, kind=_BACKUP_TOO_OLD)
        if self.copies or self.is_starting or (abs(self.now - newest.time) < GRACE and not self.copy_error):
            return
        message = "the newest backup has no copy off the master"
        if not self.has_other_machines:
            remedy = Remedy("add a machine, or regularly save a copy elsewhere: ", Command("kairos backup download"))
            yield Finding(
                CHECK, Severity.NOTE, f"{message}, and no other machine can store a copy", remedy, code="backup-no-copy"
            )
        elif self.offline:
            message += f", because the other machines are offline: {', '.join(self.offline)}"
            remedy = Remedy("start one of them. Until then, save a copy with: ", Command("kairos backup download"))
            yield Finding(CHECK, Severity.WRONG, message, remedy, code="backup-no-copy")
        else:
            message += f": {self.copy_error}" if self.copy_error else ""
            yield Finding(
                CHECK,
                Severity.WRONG,
                message,
                Remedy(
                    "check why the other machines store no copy of the backup. Until then, save a copy with: ",
                    Command("kairos backup download"),
                ),
                code="backup-no-copy",
            )

    def _age(self, record: Record) -> str:
        is_future = record.time > self.now + GRACE
        return "in the future by this machine's clock" if is_future else format_age(self.now - record.time)


def _break_finding(data_break: Break) -> Finding:
    taken = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(data_break.time))
    message = (
        "the cluster has gone back to an earlier state, because a master's disk or database was rolled back or lost. "
        f"The backup {data_break.id} of {taken} has objects that the cluster has lost"
    )
    remedy = Remedy(
        "to get them back, and lose the changes since, run `",
        Command(data_break.restore_command),
        "`. If the present state is right: ",
        Command("kairos backup create --accept"),
    )
    return Finding(CHECK, Severity.WRONG, message, remedy, kind=_DATA_BREAK)
