"""Tells the agent's files in a state directory from those of the user, and of the Kairos OS.

The files of Kairos and its own plugins are known by their names, and other plugins have `plugin_directory`. If the
directory has a list `created-files`, the files in it count too.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

from kairos_core.host import damaged_files
from kairos_core.host.files import APPLIED_SETTINGS, write_whole
from kairos_core.registry.builtin_names import FIXED_STATE_DIRECTORIES, SHARED_STATE_DIRECTORIES, STATE_FILES

__all__ = ["plugin_directory"]

DEFAULT_STATE = Path("/var/lib/kairos")
RECORD = "created-files"
PURGING = "purging"

_PLUGINS = "kairos-plugins"
_HEX = "[0-9a-f]"
_NETWORK = _HEX * 8
_FILES = (
    RECORD,
    f"{_PLUGINS}/",
    APPLIED_SETTINGS,
    f".{APPLIED_SETTINGS}.old",
    f"*{damaged_files.SUFFIX}",
    "deployed-kairos_*.yaml",
    "identity",
    f"election-{_HEX * 4}*-*.json",
    f"voter-{_HEX * 4}*-*",
    "machine",
    "copied-from",
    "lan-address",
    "leased-address",
    "failed-plugins",
    "firewall-commands",
    "left",
    PURGING,
    "lock",
    "network",
    "inherited-guests",
    "working-arguments.json",
    "rejected-arguments.json",
    "written-files.json",
    "deployed-manifests.json",
    f"orders-{_NETWORK}",
    f"token-orders-{_NETWORK}",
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
"""The temporary name of a file that is replaced atomically. The third form is that of `mkstemp`.

The third form also matches a file's second copy: see `host.damaged_files`."""

_SHARED = ("networks", "trial", *SHARED_STATE_DIRECTORIES)
"""Directories with common names, in which the user may keep files too. They are deleted only if they are empty."""

_SQLITE_SUFFIXES = ("", "-wal", "-shm", "-journal")


def plugin_directory(root: Path, name: str) -> Path:
    """Return the directory for a plugin's files. `root` is its host's `state_directory` or `files_directory`.

    The plugin creates it, with its parents. Kairos deletes it in a purge, and when the machine leaves its network.
    """
    if name in SHARED_STATE_DIRECTORIES or f"{name}/" in STATE_FILES:
        return root / name  # a known directory stays where it is
    return root / _PLUGINS / name


def agent_files(state: Path) -> list[Path]:
    """Return the files and directories that are the agent's with all their contents. The record is last."""
    recorded = set(_read_record(state))
    if state == DEFAULT_STATE:
        recorded.update(FIXED_STATE_DIRECTORIES)
    found = []
    for path in _entries(state):
        name = path.relative_to(state).as_posix()
        # The name comes first: looking at somebody else's mount could hang.
        is_own_directory = _is_known(name, is_directory=True) and path.is_dir()
        is_own_file = _is_known(name, is_directory=False) and not path.is_dir()
        if name in recorded or is_own_directory or is_own_file:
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


def prune_record(state: Path) -> None:
    """Drop the names of deleted files from the record, because the user may give such a name to another file."""
    names = _read_record(state)
    kept = [name for name in names if _exists(state, name)]
    if kept != names:
        with suppress(OSError):  # the agent must start on a full disk too
            write_whole(state / RECORD, json.dumps(kept).encode())


def _exists(state: Path, name: str) -> bool:
    """Return True if the file exists, or the database for which SQLite may create it again."""
    return any(os.path.lexists(state / name.removesuffix(suffix)) for suffix in _SQLITE_SUFFIXES)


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
    except OSError, ValueError, TypeError:
        return []
