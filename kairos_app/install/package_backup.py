"""Undoes what pip has installed and removed. It needs neither the old wheels nor a network."""

from __future__ import annotations

import csv
import filecmp
import os
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from importlib.metadata import Distribution
from pathlib import Path

from kairos_sdk.host.trees import delete_tree


@contextmanager
def restored_on_error(packages: Callable[[], Iterable[Distribution]], directory: Path) -> Iterator[None]:
    """Restore the files of Python packages if the block raises an exception, or is interrupted. Raises OSError.

    `packages` lists those that may change, and is called again afterwards. The backup is kept in `directory` if that is
    writable. On the same file system it takes no space: it has hard links, and installers never write into old files.
    """
    backup = Path(tempfile.mkdtemp(prefix=".backup.", dir=directory if os.access(directory, os.W_OK) else None))
    try:
        copies = {file: backup / str(number) for number, file in enumerate(_files(packages()))}
        for file, copy in copies.items():
            _link_or_copy(file, copy)
        try:
            yield
        except BaseException:
            for file in _files(packages()) - copies.keys():
                _delete(file)
            for file, copy in copies.items():
                _restore(file, copy)
            raise
    finally:
        delete_tree(backup, ignore_errors=True)


def _files(packages: Iterable[Distribution]) -> set[Path]:
    """Return the existing files of the packages that this user can change. Source: PEP 376, the file RECORD."""
    files: set[Path] = set()
    for package in packages:
        root = str(package.locate_file(""))
        if os.access(root, os.W_OK):
            rows = csv.reader((package.read_text("RECORD") or "").splitlines())
            files.update(Path(os.path.normpath(f"{root}/{row[0]}")) for row in rows if row)
    return set(filter(Path.is_file, files))


def _delete(file: Path) -> None:
    """Delete a file, and the directories of its package that become empty, because Python could import those."""
    file.unlink()
    with suppress(OSError):
        for parent in file.parents:
            if {"site-packages", "dist-packages"}.intersection(parent.parent.parts):
                parent.rmdir()


def _restore(file: Path, copy: Path) -> None:
    if file.exists() and filecmp.cmp(file, copy):
        return
    for parent in reversed(file.parents):
        if not parent.exists():
            parent.mkdir()
            parent.chmod(0o755)  # as it was installed, whatever the umask is
    file.unlink(missing_ok=True)
    _link_or_copy(copy, file)


def _link_or_copy(source: Path, target: Path) -> None:
    try:
        os.link(source, target)
    except OSError:  # another file system
        shutil.copy2(source, target)
