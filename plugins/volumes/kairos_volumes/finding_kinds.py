"""The kinds of the problems that a master publishes by their code, and that every member then reports."""

from __future__ import annotations

from kairos_core.model import FindingKind

LOST = FindingKind("volume-lost", delay=900)
SWITCH_ABANDONED = FindingKind("volume-switch-abandoned", delay=900)
SWITCH_STUCK = FindingKind("volume-switch-stuck", delay=900)
STRANDED = FindingKind("volume-stranded", delay=900)
DATA_BREAK = FindingKind("volume-data-break", delay=900)
BACKUP_INCOMPLETE = FindingKind("volume-backup-incomplete", delay=900)
NO_MACHINE = FindingKind("volume-no-machine", delay=900)
BACKUP_LATE = FindingKind("volume-backup-late", delay=900)
BACKUP_FAILED = FindingKind("volume-backup-failed", delay=900, notifies_as_note=True)
LINE_SLOW = FindingKind("volume-line-slow", delay=900, notifies_as_note=True)
UNREADABLE = FindingKind("volume-unreadable", delay=900)
NOT_RECORDED = FindingKind("volume-not-recorded", delay=900)
PROBLEM = FindingKind("volume-problem", delay=900)

BY_CODE = {
    each.code: each
    for each in (
        LOST,
        SWITCH_ABANDONED,
        SWITCH_STUCK,
        STRANDED,
        DATA_BREAK,
        BACKUP_INCOMPLETE,
        NO_MACHINE,
        BACKUP_LATE,
        BACKUP_FAILED,
        LINE_SLOW,
        UNREADABLE,
        NOT_RECORDED,
        PROBLEM,
    )
}
