"""Writes files so that they survive a power cut. These functions block, and raise OSError."""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from pathlib import Path


def make_directory(path: Path) -> None:
    """Create a directory and its missing parents, with mode 0700."""
    if not path.is_dir():
        make_directory(path.parent)
        path.mkdir(0o700, exist_ok=True)
        sync(path.parent)


def private(path: str, flags: int) -> int:
    """Open a file; a new file gets mode 0600. Pass this function as `opener` to the built-in `open`."""
    return os.open(path, flags, 0o600)


def sync(path: Path) -> None:
    """Wait until a file, or the list of a directory's entries, is on the disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def commit(draft: Path, path: Path) -> None:
    """Rename a completely written file or directory to its final name."""
    sync(draft)
    draft.replace(path)
    sync(path.parent)


def write_file(path: Path, data: bytes) -> None:
    """Replace a file atomically."""
    make_directory(path.parent)
    draft = path.with_name(f".{path.name}.draft")
    with open(draft, "wb", opener=private) as file:
        file.write(data)
    commit(draft, path)


def write_padded(path: Path, text: bytes, size: int) -> None:
    """Replace a text file atomically, filled up to `size` with spaces. From the third call on, the disk may be full.

    The replaced file is kept, and overwritten by the next call. A copy-on-write file system still needs space for that.
    """
    make_directory(path.parent)
    spare, replaced = (path.with_name(f".{path.name}.{suffix}") for suffix in ("spare", "replaced"))
    with open(spare, "r+b" if spare.exists() else "wb", opener=private) as file:
        file.write(text.ljust(size))
        file.truncate()
    replaced.unlink(missing_ok=True)
    with suppress(OSError):  # the first call, or a file system without hard links
        os.link(path, replaced)
    commit(spare, path)
    with suppress(FileNotFoundError):
        replaced.rename(spare)


def file_digest(path: Path) -> str:
    """Return the SHA-256 of a file, in hexadecimal."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
