"""Tells the agent's files from the user's in a state directory that was chosen with --state.

The files that Kairos 0.3.0 wrote are known by their names. The agent lists each other file in `created-files` as it
creates it, so neither a new feature nor a plugin has to declare anything.
"""

from __future__ import annotations

import json
import os
import re
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from kairos_core.host.files import APPLIED_SETTINGS, write_whole
from kairos_core.registry.builtin_names import SHARED_STATE_DIRECTORIES, STATE_FILES

RECORD = "created-files"

_HEX = "[0-9a-f]"
_NETWORK = _HEX * 8
_FILES = (
    RECORD,
    APPLIED_SETTINGS,
    "identity",
    f"election-{_HEX * 4}*-*.json",
    f"voter-{_HEX * 4}*-*",
    "machine",
    "lan-address",
    "leased-address",
    "left",
    "lock",
    "network",
    "inherited-guests",
    "working-arguments.json",
    "rejected-arguments.json",
    f"orders-{_NETWORK}",
    f"operators-{_NETWORK}",
    f"roll-{_NETWORK}",
    f"holders-{_NETWORK}",
    "ledger/",
    f"networks/{_NETWORK}-*/",
    "networks/standalone/",
    *(f"trial/{name}" for name in ("record", "reason", "pending", "confirmed", "failed", "undone")),
    *STATE_FILES,
)
"""Patterns for the known files. Only those that end with a slash match a directory."""

_DRAFT = re.compile(r"\.(.+)\.(new|[0-9a-f]{12}|[0-9a-z_]{8})")
"""The temporary name of a file that is replaced atomically. Kairos 0.2.0 took the third form from `mkstemp`."""

_SHARED = ("networks", "trial", *SHARED_STATE_DIRECTORIES)
"""Directories with common names, in which the user may keep files too. They are deleted only if they are empty."""

_CREATED_PATH = {
    "open": 0,
    "os.mkdir": 0,
    "os.rename": 1,
    "os.link": 1,
    "os.symlink": 1,
    "socket.bind": 1,
    "sqlite3.connect": 0,
}
"""The audit events that can create a file, and the argument with its path. Source: Python's "Audit events table"."""

_SQLITE_SUFFIXES = ("", "-wal", "-shm", "-journal")

_RECENT = 16
"""The newest names stay in the record although their files are missing: other threads are about to create them."""


def agent_files(state: Path) -> list[Path]:
    """Return the files and directories that are the agent's with all their contents. The record is last."""
    recorded = set(_read_record(state))
    found = []
    for path in _entries(state):
        name = path.relative_to(state).as_posix()
        if name in recorded or _is_known(name, is_directory=path.is_dir()):
            found.append(path)
    return sorted(found, key=lambda path: path.name == RECORD)


def remove_shared_directories(state: Path) -> list[Path]:
    """Delete those of the agent's directories with common names that are empty, and return them."""
    removed = []
    for name in _SHARED:
        with suppress(OSError):
            (state / name).rmdir()
            removed.append(state / name)
    return removed


def record_new_files(state: Path) -> None:
    """From now on, list the files that this process creates in a state directory. This cannot be undone."""
    recorder = _Recorder(state)

    def observe(event: str, arguments: tuple[Any, ...]) -> None:
        if event in _CREATED_PATH:
            with suppress(OSError, TypeError, ValueError):  # not a path, or a full disk: the operation must go on
                recorder.notice(event, arguments)

    sys.addaudithook(observe)


class _Recorder:
    """Adds names to the record. A file that exists already is never added, since it may be the user's."""

    def __init__(self, state: Path) -> None:
        self._state = Path(os.path.abspath(state))
        self._prefixes = {os.path.join(path, "") for path in (self._state, os.path.realpath(state))}
        self._lock = threading.RLock()
        self._save([], keep=0)

    def notice(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and not arguments[2] & os.O_CREAT:
            return
        name = self._entry_of(os.path.abspath(os.fsdecode(arguments[_CREATED_PATH[event]])))
        if not name or os.path.lexists(self._state / name) or _is_known(name, is_directory=event == "os.mkdir"):
            return
        suffixes = _SQLITE_SUFFIXES if event == "sqlite3.connect" else ("",)
        with self._lock:
            self._save([name + suffix for suffix in suffixes], keep=_RECENT)

    def _entry_of(self, path: str) -> str:
        """Return a path's name in the state directory, or "" if it is elsewhere, or deeper than `_entries` looks."""
        for prefix in self._prefixes:
            if path.startswith(prefix) and _is_entry(name := path.removeprefix(prefix)):
                return name
        return ""

    def _save(self, new: list[str], *, keep: int) -> None:
        """Add names, and drop those of deleted files, except for the last `keep`."""
        before = _read_record(self._state)
        recent = before[-keep:] if keep else []
        kept = [name for name in before if name in recent or self._exists(name)]
        names = list(dict.fromkeys((*kept, *new)))
        if names != before:
            with suppress(OSError):
                write_whole(self._state / RECORD, json.dumps(names).encode())

    def _exists(self, name: str) -> bool:
        """Return True if the file exists, or the database to which it belongs: SQLite creates those files unseen."""
        return any(os.path.lexists(self._state / name.removesuffix(suffix)) for suffix in _SQLITE_SUFFIXES)


def _entries(state: Path) -> Iterator[Path]:
    for directory in (state, *(state / name for name in _SHARED)):
        if directory.is_dir():
            yield from (path for path in sorted(directory.iterdir()) if _is_entry(path.relative_to(state).as_posix()))


def _is_entry(name: str) -> bool:
    return name not in _SHARED and name.rpartition("/")[0] in ("", *_SHARED)


def _is_known(name: str, *, is_directory: bool) -> bool:
    if is_directory:
        return any(fnmatchcase(f"{name}/", pattern) for pattern in _FILES if pattern.endswith("/"))
    directory, slash, file = name.rpartition("/")
    if draft := _DRAFT.fullmatch(file):
        name = directory + slash + draft[1]
    return any(fnmatchcase(name, pattern) for pattern in _FILES)


def _read_record(state: Path) -> list[str]:
    try:
        return [name for name in json.loads((state / RECORD).read_bytes()) if isinstance(name, str)]
    except (OSError, ValueError, TypeError):
        return []
