"""Reads the JSON lines that restic has written to a file. These functions block. Source: its manual, "Scripting"."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from kairos_sdk.errors import OperationError
from kairos_sdk.text import clean

LONGEST_LINE = 1 << 16
"""Bytes of a line that are read at once. A pod chooses the names in it."""

_INCOMPLETE = 3  # restic's exit code for a snapshot that lacks unreadable files

_VANISHED = ("no such file or directory", "changed type, refusing to archive")
"""The ends of the errors about a file that was deleted or replaced during a backup."""


def summary_of(log: Path, command: str, code: int) -> Mapping[str, Any]:
    """Return the summary of a command, with the key "unreadable" if a backup lacks files. Raises OperationError."""
    summary: Mapping[str, Any] = {}
    last_error = ""
    unreadable = ""
    for message in _messages(log):
        kind = message.get("message_type")
        if kind == "summary":
            summary = message
        elif kind == "error":
            last_error = _text_of(message.get("error"))
            if not last_error.endswith(_VANISHED):
                unreadable = last_error
        elif kind == "exit_error":
            last_error = last_error or _text_of(message)
        elif kind is None:
            last_error = _text_of(message)
    error = clean(last_error, 200) or f"exit code {code}"
    if code == _INCOMPLETE and summary and command == "backup":
        has_only_vanished = not unreadable and any(each.get("message_type") == "error" for each in _messages(log))
        return summary if has_only_vanished else {**summary, "unreadable": clean(unreadable, 200) or error}
    if code:
        raise OperationError(f"restic {command} failed: {error}")
    return summary


def is_unknown_flag(log: Path, flag: str) -> bool:
    """Return True if restic has not started, because it is too old for a flag."""
    return any(_text_of(message) == f"unknown flag: {flag}" for message in _messages(log))


class Touched(NamedTuple):
    """A relative path that a restore writes or deletes. restic does not compare links, and calls each one new."""

    name: str
    is_new: bool


def touched_paths(log: Path) -> Iterator[Touched]:
    """Yield what a verbose restore to /data touches. A dry run reports a file in place of a directory as an error."""
    for message in _messages(log):
        kind = message.get("message_type")
        action = message.get("action")
        if kind == "error" or (kind == "verbose_status" and action != "unchanged"):
            path = str(message.get("item"))
            name = path.removeprefix("/data/") if action == "deleted" else path.lstrip("/")
            yield Touched(name, is_new=action == "restored")


def _text_of(error: object) -> str:
    return str(error.get("message", "") if isinstance(error, Mapping) else error).strip()


def _messages(log: Path) -> Iterator[Mapping[str, Any]]:
    with log.open("rb") as file:
        while line := file.readline(LONGEST_LINE):
            try:
                message = json.loads(line.decode(errors="replace"))
            except ValueError, RecursionError:
                message = None
            if isinstance(message, dict):
                yield message
            elif line.strip():
                yield {"message": line.decode(errors="replace")}
