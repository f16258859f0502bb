"""Reads files, and writes them so that they survive a power cut. These functions block, and raise OSError."""

from __future__ import annotations

import hashlib
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kairos_core.host.files import write_whole
from kairos_core.system.files import committing, open_private, sync_to_disk


def make_directory(path: Path) -> None:
    """Create a directory and its missing parents, with mode 0700."""
    if not path.is_dir():
        make_directory(path.parent)
        path.mkdir(0o700, exist_ok=True)
        sync_to_disk(path.parent)


def private(path: str, flags: int) -> int:
    """Open a file; a new file gets mode 0600. Pass this function as `opener` to the built-in `open`."""
    return open_private(path, flags)


def write_file(path: Path, data: bytes) -> None:
    """Like `write_whole`, but create missing directories."""
    make_directory(path.parent)
    write_whole(path, data)


def create_file(path: Path, data: bytes) -> None:
    """Create a file atomically, with mode 0600. Raises FileExistsError instead of replacing a file."""
    draft = path.with_name(f".{path.name}.{os.urandom(6).hex()}")
    with open(draft, "xb", opener=private) as file:
        try:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
            os.link(draft, path)
        finally:
            draft.unlink()
    sync_to_disk(path.parent)


@contextmanager
def replacing(path: Path, *, is_durable: bool = True) -> Iterator[Path]:
    """Yield an unused path for a file or symbolic link, which replaces `path` atomically when the block ends.

    Missing directories are created. The draft always has the same name, so a crash leaves only one. See `committing`.
    """
    draft = path.with_name(f".{path.name}.new")
    path.parent.mkdir(parents=True, exist_ok=True)
    draft.unlink(missing_ok=True)
    with committing(draft, path, is_durable=is_durable):
        yield draft


def damaged_path(path: Path) -> Path:
    """Return an unused path, `PATH.damaged-DATE`, at which to keep a damaged file."""
    name = f"{path.name}.damaged-{time.strftime('%Y-%m-%dT%H-%M-%SZ', time.gmtime())}"
    aside = path.with_name(name)
    number = 2
    while aside.exists():
        aside = path.with_name(f"{name}-{number}")
        number = number + 1
    return aside


def read_or_empty(path: Path) -> str:
    """Return the text of a file, or "" if it is missing or unreadable. Never raises."""
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""


def list_directory(path: Path) -> list[str]:
    """Like `os.listdir`, but without the write to the disk with which Linux updates the directory's access time.

    Even with the mount option relatime, it does so at the first read after each change. Source: open(2), O_NOATIME.
    """
    if sys.platform != "linux":
        return os.listdir(path)
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOATIME)
    except PermissionError:  # only the owner may use this flag
        return os.listdir(path)
    try:
        return os.listdir(descriptor)
    finally:
        os.close(descriptor)


def file_digest(path: Path) -> str:
    """Return the SHA-256 of a file, in hexadecimal."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
