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
    kind: str = ""  # such as ext4
    source: str = ""
    options: str = ""  # of the file system


def mounts_of(pid: str) -> list[Mount]:
    """Return the mounts that a process sees. Raises OSError."""
    return read_mounts(Path(f"/proc/{pid}/mountinfo"))


def read_mounts(file: Path) -> list[Mount]:
    """Return the mounts in a `mountinfo` file. Raises OSError."""
    mounts = []
    for line in filter(None, file.read_bytes().split(b"\n")):
        row = line.split(b" ")
        file_system = [str(_path(field)) for field in line.partition(b" - ")[2].split(b" ")[:3]]
        mounts.append(Mount(row[2].decode(), _path(row[3]), _path(row[4]), row[5].startswith(b"rw"), *file_system))
    return mounts


def mounts_below(directory: Path) -> list[Path]:
    """Return the mount points inside a directory, once for each mount, and without accessing them. Raises OSError.

    The path of the directory may have links. The results have none.
    """
    real = Path(os.path.realpath(directory))
    points = (Path(each.point) for each in mounts_of("self"))
    return [point for point in points if point != real and point.is_relative_to(real)]


def _path(field: bytes) -> PurePosixPath:
    return PurePosixPath(os.fsdecode(_ESCAPE.sub(lambda found: bytes([int(found[1], 8)]), field)))
