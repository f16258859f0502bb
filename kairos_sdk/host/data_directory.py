"""Sets the content of a directory aside, although it or a directory in it may be a mount point or a link.

Renaming such a directory would fail, or take the mount or the link along (rename(2)). So these stay, and their content
moves into a subdirectory on the same disk. Everything here blocks, and raises OSError.
"""

from __future__ import annotations

import errno
import itertools
import os
import shutil
import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from kairos_core.system.files import is_present, sync_to_disk
from kairos_sdk.host.mounts import mounts_of
from kairos_sdk.host.trees import delete_tree, delete_trees

__all__ = ["DataDirectory", "move_content"]

_INSIDE = "kairos"
"""The start of the name of a subdirectory with old data."""

_UNTIL = ".until-"
_PREVIOUS = ".previous"


class DataDirectory:
    """A directory with the data of a stopped program.

    `own` are the relative paths of the directories in it that only this program uses. Like the directory itself, each
    is emptied if it is a mount point or a link. Any other mount or link to a directory stays with its content, and so
    do the paths in `kept`.

    Old data is kept in `NAME.until-TIME`. That of another disk stays there, and a link of such a name leads to it.
    """

    def __init__(self, path: Path, own: Collection[str] = (), kept: Collection[Path] = ()) -> None:
        self._path = path
        self._own = [path, *(path / name for name in own)]
        self._kept = kept
        # These two names tell how far a replacement has come.
        self._moving = path.with_name(f"{path.name}.moving")  # some of the old data is in place, and no new data
        self._previous = path.with_name(f"{path.name}{_PREVIOUS}")  # only new data is in place

    def retire(self) -> list[Path]:
        """Set the content aside permanently, and return where it is. After an interruption, call this again."""
        if not os.path.lexists(self._path):
            return []
        if not self.is_being_replaced:
            self._keep_previous(self._unused_name(self._previous))
        name = self._unused_name(self._path)
        if self._path.is_file() or self.is_plain():
            self._path.rename(name)
            sync_to_disk(name.parent)
            return [name]
        for directory, entries in self._content().items():
            if entries:
                is_disk = directory in self._disks()
                _move(entries, directory, self._link(directory, name) if is_disk else name)
        return sorted(name.parent.glob(f"{name.name}*"))

    def is_plain(self, name: str = "") -> bool:
        """Return True if a directory in this one, or this one, can be renamed without taking another disk along."""
        directory = self._path / name
        real = _real(directory)
        return not directory.is_symlink() and not any(each.is_relative_to(real) for each in self._immovable())

    def clear(self, name: str = "") -> None:
        """Delete what `retire` would set aside, in all or in one directory."""
        inside = [_real(each) for each in self._own if each.is_relative_to(self._path / name)]
        entries = itertools.chain.from_iterable(self._content().values())
        delete_trees(entry for entry in entries if any(map(entry.is_relative_to, inside)))

    def sync(self) -> None:
        """Make the present content survive a power cut."""
        for directory, entries in self._content().items():
            found = (each for entry in entries for each in (entry, *entry.rglob("*")))
            sync_to_disk(*filter(_has_content, found), *{directory, *(entry.parent for entry in entries)})

    @property
    def is_being_replaced(self) -> bool:
        """True from `begin_replacement` until the end of `undo_replacement`, or until `end_replacement`."""
        return is_present(self._moving) or is_present(self._previous)

    @property
    def has_new_data(self) -> bool:
        """True if `undo_replacement` would delete the present content."""
        return is_present(self._previous)

    def begin_replacement(self) -> None:
        """Set the content aside, until the replacement is ended or undone."""
        self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._keep_previous(self._unused_name(self._previous))
        content = self._content()
        self._moving.mkdir(mode=0o700)
        sync_to_disk(self._path.parent)
        for directory, entries in content.items():
            _move(entries, directory, self._aside(directory, self._moving))
        self._moving.rename(self._previous)
        sync_to_disk(self._path.parent)

    def previous(self, path: Path) -> Path:
        """Return where a file of this directory is during a replacement."""
        real = _real(path.parent) / path.name
        directory = max(filter(real.is_relative_to, (_real(self._path), *self._disks())), default=None)
        return self._aside(directory, self._previous) / real.relative_to(directory) if directory else path

    def undo_replacement(self) -> None:
        """Delete the new content, and put the old one back. After an interruption, call this again."""
        if not self.is_being_replaced:
            return
        self._path.mkdir(mode=0o700, exist_ok=True)
        if is_present(self._previous):
            self.clear()
            self.sync()
            self._previous.rename(self._moving)
            sync_to_disk(self._path.parent)
        for directory in self._disks():
            if is_present(aside := self._aside(directory, self._moving)):
                move_content(aside, directory)
        move_content(self._moving, self._path)

    def end_replacement(self) -> list[Path]:
        """Keep the new content, and return where the old one is."""
        self.sync()
        name = self._unused_name(self._previous)
        if any(self._previous.iterdir()):
            self._previous.rename(name)
        else:
            self._previous.rmdir()
        sync_to_disk(name.parent)
        self._keep_previous(name)
        return sorted(name.parent.glob(f"{name.name}*"))

    def _keep_previous(self, name: Path) -> None:
        """The last step of a replacement. If it was interrupted, the next change makes up for it."""
        for directory in self._disks():
            if is_present(aside := self._aside(directory, name)):
                aside.rename(self._link(directory, name))
                sync_to_disk(directory)

    def _aside(self, directory: Path, beside: Path) -> Path:
        return directory / f"{_INSIDE}{_PREVIOUS}" if directory in self._disks() else beside

    def _link(self, disk: Path, name: Path) -> Path:
        """Choose the directory for the old data on a disk, and create the link by which it is found."""
        target = disk / f"{_INSIDE}{name.name.removeprefix(self._path.name)}"
        parts = self._disks()[disk].relative_to(self._path).parts
        name.with_name("-".join((name.name, *parts))).symlink_to(target)
        sync_to_disk(name.parent)
        return target

    def _unused_name(self, path: Path) -> Path:
        stem = f"{path.name}{_UNTIL}{time.strftime('%Y%m%d-%H%M%S')}"
        names = (f"{stem}-{number}" if number else stem for number in itertools.count())
        return next(path.with_name(name) for name in names if not any(path.parent.glob(f"{name}*")))

    def _disks(self) -> dict[Path, Path]:
        """Return the own directories that are mount points or links, by their real paths."""
        points = _mount_points()
        return {
            _real(each): each for each in self._own if (each.is_symlink() or _real(each) in points) and each.is_dir()
        }

    def _immovable(self) -> set[Path]:
        """Return the real paths of the mount points, the links to directories, and the own links' targets."""
        children = (child for each in self._own if each.is_dir() for child in each.iterdir())
        links = (each for each in children if each.is_symlink() and (each in self._own or each.is_dir()))
        return {*_mount_points(), *self._disks(), *(_real(each.parent) / each.name for each in links)}

    def _content(self) -> dict[Path, list[Path]]:
        """Return what is to be moved, by the real path of the directory on whose disk it is."""
        for link in (each for each in self._own if each.is_symlink() and not is_present(each)):
            raise OSError(errno.ENOENT, "the target of this link is missing", str(link))
        kept = set(map(_real, self._kept)) - set(map(_real, self._own))
        staying = {*self._immovable(), *kept, _real(self._path.parent)}
        return {each: list(_movable(each, staying)) for each in dict.fromkeys((_real(self._path), *self._disks()))}


def move_content(source: Path, target: Path) -> None:
    """Move all that is in one directory into another one, which may have mounts and links, and remove the first."""
    if not os.path.lexists(target) and _rename(source, target):
        return
    target.mkdir(mode=0o700, exist_ok=True)
    for entry in list(source.iterdir()):
        if entry.is_dir() and not entry.is_symlink():
            move_content(entry, target / entry.name)
        elif not _rename(entry, target / entry.name):
            copy = Path(shutil.copy2(entry, target / entry.name, follow_symlinks=False))
            sync_to_disk(*filter(_has_content, [copy]), target)
    delete_tree(source)
    sync_to_disk(source.parent)


def old_data_behind(link: Path) -> list[Path]:
    """Return the directory on another disk to which a link of `DataDirectory` leads. Any other path gives none."""
    target = link.readlink() if _UNTIL in link.name and link.is_symlink() else link
    return [target] if target != link and _is_old_data(target) else []


def _movable(directory: Path, staying: Collection[Path]) -> Iterator[Path]:
    for entry in sorted(directory.iterdir()):
        if entry in staying or entry.name == "lost+found" or _is_old_data(entry):
            continue
        if entry.is_dir() and not entry.is_symlink() and any(each.is_relative_to(entry) for each in staying):
            yield from _movable(entry, staying)
        else:
            yield entry


def _move(entries: Collection[Path], source: Path, target: Path) -> None:
    changed = set()
    for entry in entries:
        moved = target / entry.relative_to(source)
        for parent in reversed([each for each in moved.parents if each.is_relative_to(target)]):
            parent.mkdir(mode=0o700, exist_ok=True)
            changed |= {parent, parent.parent, entry.parent}
        entry.rename(moved)
    sync_to_disk(*changed)


def _rename(source: Path, target: Path) -> bool:
    """Return False if the two are on different disks."""
    try:
        source.rename(target)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        return False
    sync_to_disk(target.parent)
    return True


def _is_old_data(path: Path) -> bool:
    return path.name.startswith((f"{_INSIDE}{_UNTIL}", f"{_INSIDE}{_PREVIOUS}"))


def _has_content(path: Path) -> bool:
    return not path.is_symlink() and (path.is_file() or path.is_dir())


def _mount_points() -> set[Path]:
    with suppress(FileNotFoundError):  # only Linux has this table
        return {Path(each.point) for each in mounts_of("self")}
    return set()


def _real(path: Path) -> Path:
    return Path(os.path.realpath(path))
