"""Writes compressed tar files that depend only on the names, contents and execute bits of the files."""

from __future__ import annotations

import gzip
import tarfile
from pathlib import Path

MTIME = 1_700_000_000
"""The time of every file. GNU tar warns about 0."""


def pack(root: Path, target: Path, *, is_continued: bool = False) -> None:
    """Write a tar file with the contents of the directory `root`. All its files belong to the user root.

    With `is_continued`, the end marker is omitted, so that another packed file can be appended: a gzip file may
    consist of several members (RFC 1952, section 2.2).
    """
    with target.open("wb") as file, gzip.GzipFile("", "wb", 6, file, mtime=0) as stream:
        tar = tarfile.TarFile(fileobj=stream, mode="w", format=tarfile.GNU_FORMAT)
        for path in sorted(root.rglob("*")):
            tar.add(path, str(path.relative_to(root)), recursive=False, filter=_normalized)
        if not is_continued:
            tar.close()


def _normalized(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid, member.gid, member.uname, member.gname, member.mtime = 0, 0, "root", "root", MTIME
    is_shared = member.isdir() and member.mode & 0o1000  # /tmp
    member.mode = 0o1777 if is_shared else 0o755 if member.mode & 0o100 else 0o644
    return member
