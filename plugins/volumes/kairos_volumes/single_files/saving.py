"""Writes entries of a backup below a directory. No name or link of the backup leads out of it, or replaces a file."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import stat
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import dropwhile
from pathlib import Path

from kairos_core import ControlError
from kairos_sdk.errors import disk_errors
from kairos_sdk.text import format_size
from kairos_volumes.single_files.snapshot import DIRECTORY, FILE, LINK, Entry, Snapshot

_ZEROS = hashlib.sha256(bytes(512 * 1024)).hexdigest()  # the chunk into which restic splits the holes of sparse files

# Source: Microsoft, "Naming Files, Paths, and Namespaces".
_NOT_ON_WINDOWS = re.compile(
    r'[\x00-\x1f\\:*?"<>|]|[. ](/|$)|(^|/)(con|conin\$|conout\$|prn|aux|nul|(com|lpt)[0-9¹²³]) *([./]|$)', re.IGNORECASE
)


@dataclass(slots=True)
class Result:
    """The files and links that were written, their bytes, and why each other path was `skipped` or has `failed`."""

    count: int = 0
    size: int = 0
    skipped: dict[str, str] = field(default_factory=dict)
    failed: dict[str, str] = field(default_factory=dict)


def save(snapshot: Snapshot, entries: Sequence[Entry], output: Path, report: Callable[[int], None]) -> Result:
    """Write entries to `output/PATH`, for this user only. `report` gets the percentage that is done.

    A file gets its name only when it is complete. Raises KairosError, also if one of the paths exists.
    """
    result = Result()
    wanted = [each for each in entries if _is_wanted(each, result)]
    files = [each for each in wanted if each.kind == FILE]
    with disk_errors(f"write to {output}"):
        _require_unused(wanted, output)
        output.mkdir(0o700, parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".kairos-fetch-", dir=output) as name:
            drafts = [Path(name, str(number)) for number in range(len(files))]
            _fill(snapshot, list(zip(files, drafts, strict=True)), Path(name), report)
            others = [(each, None) for each in wanted if each.kind != FILE]
            for entry, draft in (*zip(files, drafts, strict=True), *others):
                try:
                    _place(entry, draft, output, result)
                except (OSError, ValueError) as error:  # such as a name that this file system cannot store
                    result.failed[entry.path] = getattr(error, "strerror", None) or "this system refuses the name"
    return result


def _is_wanted(entry: Entry, result: Result) -> bool:
    if sys.platform == "win32" and _NOT_ON_WINDOWS.search(entry.path):
        result.failed[entry.path] = "Windows does not allow this name"
    elif entry.kind not in (FILE, DIRECTORY, LINK):
        result.skipped[entry.path] = "it is a device, a pipe or a socket"
    elif entry.kind == LINK and (sys.platform == "win32" or not _stays_inside(entry)):
        result.skipped[entry.path] = f"it is a link to {entry.target}"
    else:
        return True
    return False


def _stays_inside(link: Entry) -> bool:
    """Return True if a link cannot lead out. A ".." after a name could, since that name may be a link too."""
    parts = link.target.split("/")
    downwards = list(dropwhile(lambda part: part == "..", parts))
    return parts[0] != "" and ".." not in downwards and len(parts) - len(downwards) <= link.path.count("/")


def _require_unused(entries: Sequence[Entry], output: Path) -> None:
    for entry in entries:
        if entry.kind != DIRECTORY and os.path.lexists(output / entry.path):
            raise ControlError(
                f"{str(output / entry.path)!a} exists, so nothing was fetched. Name another directory with --output"
            )


def _fill(snapshot: Snapshot, drafts: Sequence[tuple[Entry, Path]], home: Path, report: Callable[[int], None]) -> None:
    """Write the content of files. A chunk can be in many places, and the chunks arrive in the order of their packs."""
    places: dict[str, list[tuple[Path, int]]] = {}
    for entry, draft in drafts:
        offset = 0
        for chunk in entry.chunks:
            if chunk != _ZEROS:
                places.setdefault(chunk, []).append((draft, offset))
            offset += snapshot.length_of(chunk)
        with draft.open("xb") as file:
            file.truncate(offset)
    needed = sum(snapshot.length_of(chunk) * len(uses) for chunk, uses in places.items())
    if needed > shutil.disk_usage(home).free:
        raise ControlError(f"the disk of {home.parent} has no room for {format_size(needed)}. Use another --output")
    for done, (chunk, content) in enumerate(snapshot.read_chunks(places)):
        report(100 * done // len(places))
        for draft, offset in places[chunk]:
            with draft.open("r+b") as file:
                file.seek(offset)
                file.write(content)


def _place(entry: Entry, draft: Path | None, output: Path, result: Result) -> None:
    """Create an entry. Two names of the backup are the same here if the file system ignores case. Raises OSError."""
    if entry.kind == DIRECTORY:
        _make_directories(output, entry.path)
        return
    _make_directories(output, entry.path.rpartition("/")[0])
    path = output / entry.path
    if draft is None:
        path.symlink_to(entry.target)
    else:
        draft.chmod(0o600 | (entry.mode & 0o100))
        os.utime(draft, (entry.time, entry.time))
        path.touch(0o600, exist_ok=False)  # a rename alone would replace a file
        draft.replace(path)
        result.size += path.stat().st_size
    result.count += 1


def _make_directories(output: Path, path: str) -> None:
    directory = output
    for name in filter(None, path.split("/")):
        directory /= name
        if not os.path.lexists(directory) or not stat.S_ISDIR(directory.lstat().st_mode):
            directory.mkdir(0o700)  # fails for a file or a link in its place
