"""Manages the Kairos versions that were installed from self-contained archives, and switches between them.

    /opt/kairos/0.8.0-1a2b3c4d5e6f/   an unpacked archive ("tree"), named after its file BUILD; not modified in use
    /opt/kairos/current, previous     links to two of the trees, each replaced by one rename
    /opt/kairos/plugins/              third-party plugins, for all versions

Other files in that directory, such as a venv, are never touched.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kairos_core.errors import ServiceError
from kairos_core.system import user_id
from kairos_core.system.files import lock
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.installed_files import replace_link

DEFAULT_HOME = Path("/opt/kairos")
PACKAGED = "PACKAGED"
"""A file that marks the trees of a .deb or .rpm. Only the package manager deletes those."""

MAN_PAGE = "man/man1/kairos.1"
COMPLETIONS = {
    "bash": "bash-completion/completions/kairos",
    "zsh": "zsh/site-functions/_kairos",
    "fish": "fish/vendor_completions.d/kairos.fish",
}
LINKED = ("bin/kairos", *(f"share/{name}" for name in (MAN_PAGE, *COMPLETIONS.values())))
"""The files of the current tree that have a link at the same path under the prefix, such as /usr/local."""

_ABANDONED_AFTER = 86400.0
"""Seconds after which the temporary directory of a killed install.sh is deleted."""


def running_tree() -> Path | None:
    """Return the unpacked archive that this process runs from, or None if Kairos was installed with pip or uv."""
    return Path(sys.prefix) if Path(sys.prefix, "BUILD").is_file() else None


def build_of(tree: Path) -> str:
    """Return the build name of an unpacked Kairos archive. The name identifies its version and contents."""
    return (tree / "BUILD").read_text().strip()


def home_of(tree: Path) -> Path:
    """Return the parent directory of an installed Kairos version; the default directory if it is only unpacked."""
    return tree.parent if tree.name == build_of(tree) else DEFAULT_HOME


class Versions:
    """Manages the installed Kairos versions, and the symlinks to the current version. Methods raise OSError."""

    def __init__(self, home: Path, prefix: Path) -> None:
        self.home = home
        self._prefix = prefix
        self.program = home / "current/bin/kairos"

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Lock the directory of installed versions against other processes, waiting for the lock if necessary."""
        self.home.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(self.home, os.O_RDONLY)
        try:
            lock(descriptor, wait=True)
            yield
        finally:
            os.close(descriptor)

    def target(self, link: str) -> Path | None:
        """Return the version directory to which the symlink `current` or `previous` points, or None."""
        return self.home / os.readlink(self.home / link) if (self.home / link / "BUILD").exists() else None

    def add(self, source: Path) -> Path:
        """Copy an unpacked Kairos version into place atomically, unless it is installed already. Return its path."""
        tree = self.home / build_of(source)
        partial = self.home / ".partial"
        if not tree.exists():
            delete_tree(partial, ignore_errors=True)
            try:
                shutil.copytree(source, partial, symlinks=True, copy_function=_link_or_copy)
                (partial / PACKAGED).unlink(missing_ok=True)
                sync_file_system(self.home)
                partial.rename(tree)
            finally:
                delete_tree(partial, ignore_errors=True)
        return tree

    def link(self) -> None:
        """Create symlinks to `kairos` and its manuals. Raises ServiceError if `bin/kairos` is a regular file."""
        command = self._prefix / LINKED[0]
        if command.exists() and not command.is_symlink():
            raise ServiceError(
                f"the command {command} belongs to another installation of Kairos. Remove or rename it, and try again."
            )
        _replace_link(command, self.program)
        for name in LINKED[1:]:
            with suppress(OSError):  # the manuals are optional
                _replace_link(self._prefix / name, self.home / "current" / name)

    def switch(self, tree: Path) -> None:
        """Point the symlink `current` to this version, and `previous` to the version that was current before."""
        old = self.target("current")
        # A package manager deletes the old tree when it upgrades its package.
        if old and old != tree and not ((old / PACKAGED).exists() and (tree / PACKAGED).exists()):
            _replace_link(self.home / "previous", Path(old.name))
        _replace_link(self.home / "current", Path(tree.name))
        sync_file_system(self.home)

    def unlink(self) -> None:
        """Remove all symlinks to the current Kairos version, including the links to provider executables."""
        for link in (*(self._prefix / name for name in LINKED), *self._prefix.glob("bin/*")):
            if link.is_symlink() and link.readlink().is_relative_to(self.home / "current"):
                link.unlink()
        for name in ("previous", "current"):
            (self.home / name).unlink(missing_ok=True)

    def prune(self) -> None:
        """Delete the installed Kairos versions that no symlink, package or process uses."""
        used = {self.target("current"), self.target("previous"), *_running_trees()}
        for path in self.home.iterdir():
            if path.name.startswith(".unpack.") and path.stat().st_mtime < time.time() - _ABANDONED_AFTER:
                delete_tree(path)
            elif path not in used and _is_tree(path) and not (path / PACKAGED).exists():
                # Renamed first: a half-deleted tree must not look installed.
                delete_tree(self.home / ".partial", ignore_errors=True)
                delete_tree(path.rename(self.home / ".partial"))


def _is_tree(path: Path) -> bool:
    return (path / "BUILD").is_file() and build_of(path) == path.name


def _running_trees() -> Iterator[Path]:
    for executable in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            yield (executable / "exe").readlink().parent.parent  # TREE/lib/ld-linux-…


def _link_or_copy(source: str, target: str) -> None:
    # A hard link to another user's file would let that user change a program that root runs.
    if os.stat(source).st_uid == user_id():
        with suppress(OSError):  # another file system
            os.link(source, target)
            return
    shutil.copy2(source, target)


def _replace_link(link: Path, target: Path) -> None:
    if not link.is_symlink() or link.readlink() != target:
        replace_link(link, str(target))


def sync_file_system(directory: Path) -> None:
    """Write one file system to disk. os.sync would also wait for unreachable network mounts. Source: syncfs(2)."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(directory))
    finally:
        os.close(descriptor)
