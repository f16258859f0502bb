"""Deletes a directory tree that a pod or a backup has filled, and that can therefore have any depth and any links."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

__all__ = ["delete_tree"]


class _Level(NamedTuple):
    """A directory above the open one: its status, the name that leads down, and the names that are left."""

    status: os.stat_result
    name: str
    remaining: list[str]


def delete_tree(path: Path) -> None:
    """Delete a file, a link, or a directory with its content. A missing path is no error. This blocks.

    It follows no link and enters no mount point. Only one directory stays open, so neither PATH_MAX nor the limit
    of open files restricts the depth. Raises OSError; a part of the tree may be deleted by then.
    """
    try:
        handle = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    except FileNotFoundError:
        return
    above: list[_Level] = []
    names = [path.name]
    try:
        while names or above:
            if not names:
                status, name, names = above.pop()
                handle = _change_directory(handle, "..")
                if not os.path.samestat(os.fstat(handle), status):
                    raise OSError(errno.EBUSY, "a program has moved one of its directories meanwhile")
                os.rmdir(name, dir_fd=handle)
            elif not _remove(handle, name := names.pop()):
                above.append(_Level(os.fstat(handle), name, names))
                handle = _change_directory(handle, name)
                names = os.listdir(handle)
    finally:
        os.close(handle)


def _remove(directory: int, name: str) -> bool:
    """Remove an entry, or return False if it is a directory with content.

    For any mount point, also a bind mount, Linux reports EBUSY and not ENOTEMPTY. Source: rmdir(2).
    """
    with suppress(FileNotFoundError):
        try:
            os.rmdir(name, dir_fd=directory)
        except NotADirectoryError:
            os.unlink(name, dir_fd=directory)
        except OSError as error:
            if error.errno not in (errno.ENOTEMPTY, errno.EEXIST):
                raise
            return False
    return True


def _change_directory(handle: int, name: str) -> int:
    opened = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=handle)
    os.close(handle)
    return opened
