"""Checks where a volume's directory is, and which directory it is. These functions block, and raise OSError."""

from __future__ import annotations

import ctypes
import hashlib
import os
import struct
from collections.abc import Iterable
from pathlib import Path

from kairos_core.yaml.tree import printable
from kairos_sdk.errors import OperationError
from kairos_sdk.host.mounts import mounts_of
from kairos_volumes.pods import mount_of
from kairos_volumes.volume import Volume

_AT_FDCWD = -100
_STATX_BTIME = 0x800
_STATX_SIZE = 256
_BTIME_OFFSET = 80


class MissingDirectoryError(OperationError):
    """A volume's directory is gone, or its disk is not mounted."""


def require_disk(volume: Volume, last_mount: str, *, is_ordered: bool) -> str:
    """Return the mount point of a volume's disk. Raises MissingDirectoryError, also for the last backup's disk.

    A pod may already have put a new database into the bare mount point. So another disk is accepted only on order, and
    never while the directory is empty.
    """
    directory = Path(volume.path).resolve()
    is_missing = last_mount and all(str(each.point) != last_mount for each in mounts_of("self"))
    if is_missing and not (is_ordered and any(directory.glob("*"))):
        raise MissingDirectoryError(f"its disk is no longer mounted at {last_mount}")
    if not directory.is_dir():
        raise MissingDirectoryError(f"{printable(volume.path)} is missing, or is not a directory")
    return str(mount_of(directory).point)


def directory_id(directory: Path) -> str:
    """Return a text that changes if a directory or its file system is created again, or "" if that cannot be known.

    It depends on the time of birth only. Device numbers change with a reboot, and each new ext4 has the same first
    inodes. Source: statx(2).
    """
    result = ctypes.create_string_buffer(_STATX_SIZE)
    statx = getattr(ctypes.CDLL(None), "statx", None)
    if statx is None or statx(_AT_FDCWD, os.fsencode(directory), 0, _STATX_BTIME, result):
        return ""
    [known] = struct.unpack_from("I", result)
    birth = struct.unpack_from("qI", result, _BTIME_OFFSET)
    if not known & _STATX_BTIME or not any(birth):
        return ""
    return hashlib.sha256(repr(birth).encode()).hexdigest()[:12]


def left_out_mounts(directory: Path, volumes: Iterable[str]) -> list[str]:
    """Return the mount points inside a directory, which its backup lacks, unless they are in one of other volumes."""
    points = {Path(each.point) for each in mounts_of("self")}
    inside = [point for point in points if directory in point.parents]
    if not inside:
        return []
    nested = [path for path in (Path(each).resolve() for each in volumes) if directory in path.parents]
    return sorted(str(point) for point in inside if not any(map(point.is_relative_to, nested)))
