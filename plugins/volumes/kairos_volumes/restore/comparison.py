"""Finds the files in a directory that a backup lacks. These functions block."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from kairos_sdk.text import clean, format_size
from kairos_volumes.restore.directories import OWN_NAMES

_IGNORED = (*OWN_NAMES, "lost+found")


def has_files(directory: Path) -> bool:
    """Return True if a directory has data: a file that is not empty, at any depth."""
    return any(_with_data(directory, _names_below(directory)))


def newer_files(directory: Path, unix_time: int) -> str:
    """Describe the files that were changed after the second `unix_time`, or return ""."""
    files = _with_data(directory, _names_below(directory))
    return _describe((name, found) for name, found in files if found.st_mtime >= unix_time + 1)


def describe_files(directory: Path, names: Iterable[str]) -> str:
    """Describe those of some relative paths that are files with data, or return "". `directory` must be resolved."""

    def is_inside(name: str) -> bool:
        parent = (directory / name).parent
        return os.path.realpath(parent) == str(parent)  # a pod may have replaced a directory with a link

    return _describe((name, found) for name, found in _with_data(directory, names) if is_inside(name))


def _describe(files: Iterable[tuple[str, os.stat_result]]) -> str:
    count = 0
    size = 0
    example = ""
    for name, found in files:
        count += 1
        size += found.st_size
        example = example or clean(name)
    if count > 1:
        return f"{count} files with {format_size(size)}, such as {example}"
    return f"the file {example}" if count else ""


def _with_data(directory: Path, names: Iterable[str]) -> Iterator[tuple[str, os.stat_result]]:
    for name in names:
        with suppress(OSError, ValueError):  # it has vanished, or is on a dead disk
            found = (directory / name).lstat()
            if stat.S_ISREG(found.st_mode) and found.st_size and not name.startswith(_IGNORED):
                yield name, found


def _names_below(directory: Path) -> Iterator[str]:
    """Yield the relative path of everything but directories. `os.walk` fails for very deep ones before Python 3.12."""
    waiting = [""]
    while waiting:
        parent = waiting.pop()
        with suppress(OSError), os.scandir(directory / parent) as entries:
            for entry in entries:
                name = os.path.join(parent, entry.name)
                if not entry.is_dir(follow_symlinks=False):
                    yield name
                elif not name.startswith(_IGNORED):
                    waiting.append(name)
