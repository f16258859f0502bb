"""Tells which mounts of /etc/fstab a directory needs, and whether they are there. Source: fstab(5)."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from kairos_sdk.host.files import read_or_empty

FSTAB = Path("/etc/fstab")
MOUNTS = Path("/proc/self/mounts")

_ESCAPE = re.compile(r"\\([0-3][0-7]{2})")


class FstabEntry(NamedTuple):
    """A mount point, without symbolic links. `is_automatic` is False if it has the option `noauto`."""

    point: Path
    is_automatic: bool


def entries_above(directory: Path, fstab: Path | None = None) -> list[FstabEntry]:
    """Return the entries whose file systems contain a directory, the outermost first. The root is left out."""
    real = Path(os.path.realpath(directory))
    found = []
    for fields in _rows(fstab or FSTAB):
        name = _unescaped(fields[1])
        if not name.startswith("/") or "\0" in name:  # swap, or a damaged line
            continue
        # Only a parent is resolved, because looking at the mount of a dead NAS can hang.
        point = Path(os.path.realpath(Path(name).parent), Path(name).name)
        if directory.is_relative_to(name):
            point = Path(os.path.realpath(name))
        if point != Path("/") and real.is_relative_to(point):
            options = fields[3].split(",") if len(fields) > 3 else []
            found.append(FstabEntry(point, "noauto" not in options))
    return sorted(found)


def is_mounted(point: Path) -> bool:
    """Return True if a file system is mounted there, also by a bind mount. An automount gets its chance first."""
    with suppress(OSError):
        os.stat(f"{point}/.")
    rows = _rows(MOUNTS)
    if not rows:  # macOS
        return os.path.ismount(point)
    return any(_unescaped(fields[1]) == str(point) and fields[2:3] != ["autofs"] for fields in rows)


def escaped(point: Path) -> str:
    """Return a path as the kernel writes it in its list of mounts."""
    return re.sub(r"[ \t\n\\]", lambda found: f"\\{ord(found[0]):03o}", str(point))


def _rows(file: Path) -> list[list[str]]:
    lines = (line.split() for line in read_or_empty(file).splitlines())
    return [fields for fields in lines if len(fields) > 1 and not fields[0].startswith("#")]


def _unescaped(field: str) -> str:
    return _ESCAPE.sub(lambda found: chr(int(found[1], 8)), field)
