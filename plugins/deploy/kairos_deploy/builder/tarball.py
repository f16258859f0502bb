"""Writes compressed tar files that depend only on the names and contents of the files."""

from __future__ import annotations

import gzip
import io
import tarfile
from collections.abc import Mapping
from pathlib import PurePosixPath

Tree = dict[str, bytes | PurePosixPath]
"""The content of each file, or the target of each symbolic link, by its path."""

MTIME = 1_700_000_000
"""The time of every file. GNU tar warns about 0."""

ELF = b"\x7fELF"


def pack(tree: Mapping[str, bytes | PurePosixPath], *, is_continued: bool = False) -> bytes:
    """Return a tar file with the tree in the directory `kairos`. Scripts and ELF files are executable.

    With `is_continued`, the end marker is omitted, so that another packed tree can be appended: a gzip file may
    consist of several members (RFC 1952, section 2.2).
    """
    files = {PurePosixPath("kairos", name): content for name, content in tree.items()}
    directories = {parent for path in files for parent in path.parents[:-1]}
    packed = io.BytesIO()
    with gzip.GzipFile("", "wb", 6, packed, mtime=0) as stream:
        tar = tarfile.TarFile(fileobj=stream, mode="w", format=tarfile.GNU_FORMAT, encoding="utf-8")
        for path in sorted({*files, *directories}):
            member = tarfile.TarInfo(str(path))
            content = files.get(path)
            member.uname = "root"
            member.gname = "root"
            member.mtime = MTIME
            member.mode = 0o755
            if isinstance(content, bytes):
                member.size = len(content)
                member.mode = 0o755 if content.startswith((b"#!", ELF)) else 0o644
                tar.addfile(member, io.BytesIO(content))
            else:
                member.type = tarfile.SYMTYPE if content else tarfile.DIRTYPE
                member.linkname = str(content or "")
                tar.addfile(member)
        if not is_continued:
            tar.close()
    return packed.getvalue()
