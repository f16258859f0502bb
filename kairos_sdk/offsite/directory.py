"""Keeps the files of a store in a directory, often on a NAS or a USB disk. These functions block."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath

from kairos_core.system.files import committing, sync_to_disk
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.files import file_digest
from kairos_sdk.host.fstab import entries_above, is_mounted
from kairos_sdk.offsite.backend import CHUNK, Source
from kairos_sdk.offsite.pacing import Pacer

_DRAFT = ".draft-"


class Directory:
    """The backend for a directory. The directory itself is never created, since its disk may be missing.

    The backups are encrypted, so they get ordinary modes. A user can then restore from a disk that root has written.
    """

    def __init__(self, root: Path, pacer: Pacer) -> None:
        self._root = root
        self._pacer = pacer
        self._swept: set[Path] = set()
        self._device: int | None = None

    def put(self, name: str, source: Source) -> None:
        with disk_errors(f"write to {self._root}"):
            file = self._path(name)
            _make_directory(file.parent)
            self._delete_drafts(file.parent)
            if not source.size:  # several writers may create the same mark at once, and would delete each other's draft
                with suppress(FileExistsError):
                    file.touch(exist_ok=False)
                    sync_to_disk(file.parent)
                    return
            # Two machines may write to one NAS, so each draft has its own name.
            draft = file.with_name(_DRAFT + os.urandom(8).hex())
            with committing(draft, file):
                with open(draft, "xb") as copy:
                    while chunk := source.read(CHUNK):
                        copy.write(chunk)
                        self._pacer.sent(len(chunk))
                if file_digest(draft) != source.digest():
                    raise OperationError(f"the copy in {file.parent} does not match its hash. Check that disk")

    def get(self, name: str, offset: int = 0) -> Iterator[bytes]:
        with self._reading(f"{name} in {self._root}"):
            path = self._path(name)
            if path.is_file():  # opening a named pipe would block
                with path.open("rb") as file:
                    file.seek(offset)
                    yield from iter(lambda: file.read(CHUNK), b"")
                return
        raise FileNotFoundError(name)

    def files(self, directory: str) -> Iterator[tuple[str, int]]:
        with self._reading(str(self._root)):
            pending = [(directory, self._path(directory))]
            while pending:
                prefix, path = pending.pop()
                for entry in _entries(path):
                    if entry.is_dir(follow_symlinks=False):
                        pending.append((f"{prefix}{entry.name}/", Path(entry.path)))
                    elif entry.is_file(follow_symlinks=False) and not entry.name.startswith(_DRAFT):
                        yield prefix + entry.name, entry.stat().st_size

    def directories(self, directory: str) -> Iterator[str]:
        with self._reading(str(self._root)):
            yield from (each.name for each in _entries(self._path(directory)) if each.is_dir(follow_symlinks=False))

    def delete(self, name: str) -> bool:
        with disk_errors(f"delete {name} in {self._root}"):
            self._path(name).unlink(missing_ok=True)
        # As in a bucket, no name of a deleted claim stays. The first two levels are shared with other writers.
        with suppress(OSError):
            for parent in PurePosixPath(name).parents[:-3]:
                (self._root / parent).rmdir()
        return False

    @contextmanager
    def _reading(self, what: str) -> Iterator[None]:
        with disk_errors(f"read {what}"):
            try:
                yield
            except PermissionError:  # a stored copy may have files that only their owner can read
                raise OperationError(
                    f"cannot read {what}: Permission denied. Check that this user may open that directory. To make "
                    f"the encrypted files readable: sudo chmod -R a+rX {shlex.quote(str(self._root))}/cluster-*"
                ) from None

    def _require_same_disk(self) -> None:
        """Notice an unmount during a run, also without a line in fstab."""
        device = os.stat(os.path.join(self._root, "")).st_dev  # the final slash triggers an automount
        if self._device is None:
            self._device = device
        if device != self._device:
            raise OperationError(f"{self._root} was unmounted while it was in use. Check its mount")

    def _path(self, name: str) -> Path:
        """Return the path of a name. The mount is checked each time, because a disk can be unplugged at any time."""
        require_mounted(self._root)
        self._require_same_disk()
        path = self._root
        for part in filter(None, name.split("/")):
            path /= part
            # Whoever can write to the NAS must not make root write or delete elsewhere on this machine.
            if path.is_symlink():
                raise OperationError(f"{path} is a symbolic link, which Kairos does not follow. Remove it")
        return path

    def _delete_drafts(self, directory: Path) -> None:
        """Delete what a power cut has left. Another writer whose draft is deleted fails, and damages nothing."""
        if directory not in self._swept:
            self._swept.add(directory)
            for draft in directory.glob(f"{_DRAFT}*"):
                with suppress(OSError):
                    draft.unlink()


def require_mounted(directory: Path) -> None:
    """Raise OperationError if a directory is missing, or if a copy would land on the disk below a missing mount."""
    for entry in entries_above(directory):
        if not is_mounted(entry.point):
            raise OperationError(f"{entry.point} is not mounted. Mount it")
    if not directory.is_dir():
        raise OperationError(f"the directory {directory} does not exist. Mount or create it")


def _make_directory(path: Path) -> None:
    if not path.is_dir():
        _make_directory(path.parent)
        path.mkdir(exist_ok=True)
        sync_to_disk(path.parent)


def _entries(directory: Path) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(directory) as entries:
            return list(entries)
    except FileNotFoundError:
        return []
