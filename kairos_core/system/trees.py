"""The one way to delete a directory tree. It follows no link, and enters no mount of somebody else.

The kernel tells which entries are mount points: it refuses to remove one with EBUSY, before it looks inside. That also
holds for a bind mount within one file system, for a mounted file, and for a server that no longer answers.
Source: rmdir(2), unlink(2).

Volumes are unmounted lazily, and never by force, which would also abort the requests of the host's own mount of that
file system. `kubeadm reset` and `k0s reset` can enter mounts, so they run only after a check of the mount table.
"""

from __future__ import annotations

import errno
import os
import shutil
import sys
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path, PurePath
from typing import NamedTuple


class MountPointError(OSError):
    """A tree cannot be deleted completely, because something is mounted in it. `strerror` names the mount point."""

    @classmethod
    def at(cls, point: PurePath) -> MountPointError:
        name = os.fsencode(point).decode(errors="backslashreplace")
        return cls(errno.EBUSY, f"{name} is a mount point ({os.strerror(errno.EBUSY)})")


def delete_tree(path: Path, *, ignore_errors: bool = False) -> None:
    """Delete a file, a link, or a directory with its content. A missing path is no error. This blocks.

    It follows no link and enters no mount point. It deletes all that it can, and then raises the first OSError.
    """
    try:
        delete_trees([path])
    except OSError:
        if not ignore_errors:
            raise


def delete_trees(paths: Iterable[Path], *, own_disks: Collection[Path] = ()) -> None:
    """Delete several trees in their order, like `delete_tree`. An error in one does not spare the others.

    `own_disks` are directories whose content is the caller's even if a disk is mounted there. Such a disk is emptied,
    and stays mounted.
    """
    errors: list[OSError] = []
    for path in list(paths):
        try:
            if path.name in ("", ".."):
                raise OSError(errno.EINVAL, f"{path} does not end with a name")
            _delete(path, own_disks)
        except OSError as error:
            errors.append(error)
    if errors:
        raise errors[0]


def remove_if_empty(directory: Path) -> None:
    """Remove a directory that others may use too, unless it has content or is a mount point."""
    with suppress(OSError):
        directory.rmdir()


def explain_failure(error: OSError) -> str:
    """Return why a deletion has failed and what to do, as the end of an error message."""
    if isinstance(error, MountPointError):
        return f"{error.strerror}. Its files were kept. Unmount it"
    where = f" at {str(error.filename)!r}" if error.filename else ""
    return f"{error.strerror}{where}. Check the disk, and stop the programs that use it"


def _delete(path: Path, own_disks: Collection[Path]) -> None:
    if sys.platform != "win32":
        try:
            parent = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
        except FileNotFoundError, NotADirectoryError:
            return
        _Deletion(path, parent, own_disks).run()
    elif path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)  # noqa: TID251 - Windows mounts with junctions, which this does not enter
    else:
        path.unlink(missing_ok=True)


class _Level(NamedTuple):
    """A directory above the open one."""

    status: os.stat_result
    name: str  # leads down
    remaining: list[str]
    kept: int  # how many entries had been kept before the step down


class _Deletion:
    """Deletes one tree. Only one directory is open, so neither PATH_MAX nor the limit of open files restricts it."""

    def __init__(self, path: Path, parent: int, own_disks: Collection[Path]) -> None:
        self._top = path.parent
        self._own_disks = own_disks
        self._handle = parent
        self._names = [path.name]
        self._above: list[_Level] = []
        self._kept = 0
        self._error: OSError | None = None

    def run(self) -> None:
        try:
            while self._names or self._above:
                if self._names:
                    self._visit(self._names.pop())
                else:
                    self._go_up()
        finally:
            os.close(self._handle)
        if self._error is not None:
            raise self._error

    def _visit(self, name: str) -> None:
        try:
            if not _remove(self._handle, name):
                self._go_down(name)
        except OSError as error:
            if error.errno == errno.EBUSY and self._is_own_disk(name):
                self._go_down(name)
                self._kept += 1
            else:
                self._keep(name, error)

    def _go_down(self, name: str) -> None:
        level = _Level(os.fstat(self._handle), name, self._names, self._kept)
        self._change_directory(name)
        self._above.append(level)
        self._names = []  # if the listing fails, the parent's names must not be used here
        self._names = os.listdir(self._handle)

    def _go_up(self) -> None:
        level = self._above.pop()
        self._names = level.remaining
        self._change_directory("..")
        if not os.path.samestat(os.fstat(self._handle), level.status):
            raise OSError(errno.EBUSY, "a program has moved one of its directories meanwhile")
        if self._kept == level.kept:
            try:
                os.rmdir(level.name, dir_fd=self._handle)
            except OSError as error:
                self._keep(level.name, error)

    def _keep(self, name: str, error: OSError) -> None:
        if error.errno == errno.ENOENT:  # another program was faster
            return
        self._kept += 1
        if self._error is None:
            error.filename = str(self._path(name))
            self._error = MountPointError.at(self._path(name)) if error.errno == errno.EBUSY else error

    def _is_own_disk(self, name: str) -> bool:
        path = self._path(name)
        return path in self._own_disks and path.is_dir()

    def _path(self, name: str) -> Path:
        return self._top.joinpath(*(level.name for level in self._above), name)

    def _change_directory(self, name: str) -> None:
        if sys.platform != "win32":
            opened = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=self._handle)
            os.close(self._handle)
            self._handle = opened


def _remove(directory: int, name: str) -> bool:
    """Remove an entry, or return False if it is a directory with content."""
    try:
        os.rmdir(name, dir_fd=directory)
    except NotADirectoryError:
        os.unlink(name, dir_fd=directory)
    except OSError as error:
        if error.errno == errno.EROFS:  # Linux reports this even for a missing entry
            os.lstat(name, dir_fd=directory)
        if error.errno not in (errno.ENOTEMPTY, errno.EEXIST):
            raise
        return False
    return True
