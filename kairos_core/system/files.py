"""Makes files private, locks them, and replaces them atomically. These functions block, and raise OSError."""

from __future__ import annotations

import errno
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kairos_core.system import IS_WINDOWS, user_id

if sys.platform == "win32":
    from kairos_core.system import windows
else:
    import fcntl


READER_TIMEOUT = 2.0
"""Seconds that `replace` waits on Windows, where a file cannot be replaced while a program has it open."""

_CANNOT_SYNC = (errno.EINVAL, errno.ENOTSUP, errno.ENOENT)
"""The errors with which SMB shares refuse to sync a directory."""


def is_present(path: Path) -> bool:
    """Return True if the path exists. Use this where a missing file leads to a decision about data.

    `Path.exists` also returns False if the disk fails, or if access is denied. This raises the error instead.
    """
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def make_private(path: str | Path) -> None:
    """Let only the owner use a file or directory. Windows ignores modes, so there it gets an access control list."""
    if sys.platform == "win32":
        windows.restrict_to_user(path)
    else:
        os.chmod(path, 0o700 if os.path.isdir(path) else 0o600)


def make_private_directory(path: Path) -> None:
    """Create a directory that only this user may use. An existing one must belong to this user, even for root."""
    is_new = not path.is_dir()
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    if IS_WINDOWS:
        if is_new:
            make_private(path)
    elif {path.lstat().st_uid, path.stat().st_uid} != {user_id()}:
        raise PermissionError(errno.EACCES, "The directory belongs to another user", str(path))


def open_private(path: str | Path, flags: int, *, follow: bool = True) -> int:
    """Open a file in binary mode, and return its descriptor. A new file is private. It can be the `opener` of `open`.

    Without `follow`, a symbolic link is refused. On Windows, ordinary users cannot create one.
    """
    if sys.platform == "win32":
        return windows.open_private(path, flags)
    return os.open(path, flags | (0 if follow else os.O_NOFOLLOW), 0o600)


def lock(descriptor: int, *, shared: bool = False, wait: bool = False) -> None:
    """Take an advisory lock until the file is closed. Without `wait`, raises BlockingIOError if it is taken."""
    if sys.platform == "win32":
        windows.lock(descriptor, shared=shared, wait=wait)
    else:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))


def read_at(descriptor: int, size: int, offset: int) -> bytes:
    """Read up to `size` bytes at an offset. On Windows it moves the file's position, so threads must not share it."""
    if sys.platform == "win32":
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, size)
    return os.pread(descriptor, size, offset)


def replace(source: str | Path, target: str | Path) -> None:
    """Rename a file atomically, replacing `target`. To make that durable, sync the directory afterwards."""
    deadline = time.monotonic() + READER_TIMEOUT
    while True:
        try:
            return os.replace(source, target)
        except PermissionError:
            if not IS_WINDOWS or time.monotonic() > deadline:
                raise
            time.sleep(0.02)


def commit(draft: Path, path: Path, *, is_durable: bool = True) -> None:
    """Rename a completely written file, directory or symbolic link to its final name.

    A link at `path` is replaced, not followed. Unless `is_durable`, a power cut may undo the change or damage the file.
    """
    if is_durable and not draft.is_symlink():
        sync_to_disk(draft)
    replace(draft, path)
    if is_durable:
        sync_to_disk(path.parent)


@contextmanager
def committing(draft: Path, path: Path, *, is_durable: bool = True) -> Iterator[None]:
    """`commit` the file that the block writes at `draft`. If anything fails, the draft is deleted."""
    try:
        yield
        commit(draft, path, is_durable=is_durable)
    finally:
        with suppress(OSError):  # it also stays after a rename if both names are links to one file
            draft.unlink()


def sync_to_disk(*paths: Path) -> None:
    """Make the content of these files, or the entries of these directories, survive a power cut. Raises OSError."""
    for path in paths:
        if IS_WINDOWS and path.is_dir():
            continue  # Python cannot open a directory there, and NTFS has a journal for directories
        descriptor = os.open(path, os.O_RDWR if IS_WINDOWS else os.O_RDONLY)
        try:
            os.fsync(descriptor)
        except OSError as error:
            if error.errno not in _CANNOT_SYNC or not path.is_dir():
                raise
        finally:
            os.close(descriptor)
