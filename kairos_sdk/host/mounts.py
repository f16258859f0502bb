"""Reads Linux' mount table. Source: proc_pid_mountinfo(5)."""

from __future__ import annotations

import os
import re
from pathlib import Path, PurePosixPath
from typing import NamedTuple

_ESCAPE = re.compile(rb"\\([0-3][0-7]{2})")


class Mount(NamedTuple):
    """A directory (`root`) of a file system (`device`), which appears at `point`."""

    device: str
    root: PurePosixPath
    point: PurePosixPath
    is_writable: bool


def mounts_of(pid: str) -> list[Mount]:
    """Return the mounts that a process sees. Raises OSError."""
    rows = (line.split(b" ") for line in Path(f"/proc/{pid}/mountinfo").read_bytes().split(b"\n") if line)
    return [Mount(row[2].decode(), _path(row[3]), _path(row[4]), row[5].startswith(b"rw")) for row in rows]


def mounts_below(directory: Path) -> list[Path]:
    """Return the mount points inside a directory, once for each mount, and without accessing them. Raises OSError.

    The path of the directory may have links. The results have none.
    """
    real = Path(os.path.realpath(directory))
    points = (Path(each.point) for each in mounts_of("self"))
    return [point for point in points if point != real and point.is_relative_to(real)]


def _path(field: bytes) -> PurePosixPath:
    return PurePosixPath(os.fsdecode(_ESCAPE.sub(lambda found: bytes([int(found[1], 8)]), field)))
