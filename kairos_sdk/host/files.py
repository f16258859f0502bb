"""Writes files so that they survive a power cut. These functions block, and raise OSError."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

from kairos_core.host.files import sync_to_disk

__all__ = ["commit", "file_digest", "make_directory", "private", "write_file"]


def make_directory(path: Path) -> None:
    """Create a directory and its missing parents, with mode 0700."""
    if not path.is_dir():
        make_directory(path.parent)
        path.mkdir(0o700, exist_ok=True)
        sync_to_disk(path.parent)


def private(path: str, flags: int) -> int:
    """Open a file; a new file gets mode 0600. Pass this function as `opener` to the built-in `open`."""
    return os.open(path, flags, 0o600)


def commit(draft: Path, path: Path) -> None:
    """Rename a completely written file or directory to its final name."""
    sync_to_disk(draft)
    draft.replace(path)
    sync_to_disk(path.parent)


def write_file(path: Path, data: bytes) -> None:
    """Replace a file atomically."""
    make_directory(path.parent)
    draft = path.with_name(f".{path.name}.draft")
    with open(draft, "wb", opener=private) as file:
        file.write(data)
    commit(draft, path)


def file_digest(path: Path) -> str:
    """Return the SHA-256 of a file, in hexadecimal."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
