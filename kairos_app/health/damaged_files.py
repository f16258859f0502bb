"""Reports the files that the agent has found damaged, and a machine that runs with a key from such a file. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import PurePath

from kairos_core.model import Cause, Command, Finding, FindingKind, Remedy, Severity

SHOWN_FOR = 24 * 3600.0
"""Seconds for which damage is reported. The agent has dealt with it, so the note only warns of a bad disk."""

MAX_NAMED = 8
"""The most files that the note names."""

_CHECK = "files"
_FILE_DAMAGED = FindingKind("file-damaged", cause=Cause.NONE, is_per_machine=True)
_LEDGER_DAMAGED = FindingKind("ledger-damaged", is_per_machine=True)
_IDENTITY_GUESSABLE = FindingKind("identity-guessable", cause=Cause.NONE, is_per_machine=True)
_REPLACE_DISK = "if this happens again, replace the disk or SD card"

GUESSABLE_IDENTITY = Finding(
    _CHECK,
    Severity.WRONG,
    "this machine's private key comes from a damaged file, so every member can act in its name",
    Remedy(
        "if it is the only master, first run: ",
        Command("kairos cluster move-master NODE"),
        ". Then move its volumes away, and give it a new key. This erases its Kubernetes data. On this machine: ",
        Command("kairos leave"),
        ", then ",
        Command("kairos join"),
    ),
    kind=_IDENTITY_GUESSABLE,
)


def examine_damaged_files[P: PurePath](found_at: Mapping[P, float], unix_now: float) -> Iterator[Finding]:
    """Yield a note about the recently damaged files. `found_at` has their paths after they were set aside."""
    recent = [path for path, time in found_at.items() if abs(unix_now - time) < SHOWN_FOR]
    if recent:
        names = ", ".join(sorted(path.stem for path in recent)[:MAX_NAMED])
        more = f" and {len(recent) - MAX_NAMED} more" if len(recent) > MAX_NAMED else ""
        kept = recent[0].with_stem("*")
        message = f"the agent has found damaged files, as after a power cut, and has kept them as {kept}: {names}{more}"
        yield Finding(_CHECK, Severity.NOTE, message, _REPLACE_DISK, kind=_FILE_DAMAGED)


def examine_damaged_ledger(damage: str | None, running_for: float) -> Iterator[Finding]:
    """Yield a note if the saved ledger was damaged when the agent started, `running_for` seconds ago."""
    if damage and running_for < SHOWN_FOR:
        yield Finding(_CHECK, Severity.NOTE, damage, kind=_LEDGER_DAMAGED)
