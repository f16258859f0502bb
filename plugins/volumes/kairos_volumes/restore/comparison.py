"""Finds the files in a directory that a backup lacks. These functions block."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from kairos_sdk.text import clean, format_size
from kairos_volumes.restic.output import Touched
from kairos_volumes.restore.directories import OWN_NAMES

_IGNORED = (*OWN_NAMES, "lost+found")


def has_files(directory: Path) -> bool:
    """Return True if a directory has data: a file that is not empty, at any depth."""
    return any(_with_data(directory, _names_below(directory)))


def newer_files(directory: Path, unix_time: float) -> str:
    """Describe the files that were changed since a time, or return ""."""
    files = _with_data(directory, _names_below(directory))  # `cp -p` and `tar` write files with an old mtime
    return _describe((name, each) for name, each in files if max(each.st_mtime, each.st_ctime) >= unix_time)


def describe_files(directory: Path, touched: Iterable[Touched]) -> str:
    """Describe the files with data that a restore would touch, or return "". `directory` must be resolved."""

    def lost() -> Iterator[tuple[str, os.stat_result]]:
        for name, is_new in touched:
            for _, found in _with_data(directory, [name]):
                parent = (directory / name).parent
                is_inside = os.path.realpath(parent) == str(parent)  # a pod may have replaced a directory with a link
                is_hard_link = is_new and found.st_nlink > 1  # its content is compared under its first name
                if is_inside and not is_hard_link:
                    yield name, found

    return _describe(lost())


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
    """Yield the relative path of everything but directories."""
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
