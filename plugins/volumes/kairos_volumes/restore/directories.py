"""Replaces a volume's directory with a restored one, and keeps the old one. These methods block, and raise OSError."""

from __future__ import annotations

import ctypes
import os
import shutil
from contextlib import suppress
from pathlib import Path

from kairos_core.system.files import is_present, sync_to_disk
from kairos_sdk.host.files import make_directory
from kairos_sdk.host.mounts import mounts_of
from kairos_sdk.host.trees import delete_tree

_STAGING = ".kairos-restore-"
_REPLACED = ".kairos-replaced-"

OWN_NAMES = (_STAGING, _REPLACED)
"""The starts of the names that a restore creates inside a volume that is a mount point."""


class Replacement:
    """The directories of one restore. They are beside the volume, or inside it if the volume is a mount point.

    restic writes to `staging/data`, and the previous content ends up in `replaced`.
    """

    def __init__(self, path: str, order: str) -> None:
        self.volume = Path(path).resolve()
        self._is_mount = any(str(each.point) == str(self.volume) for each in mounts_of("self"))
        home = self.volume if self._is_mount else self.volume.parent
        self.staging = home / f"{_STAGING}{order}"
        self.replaced = home / (f"{_REPLACED}{order}" if self._is_mount else f"{self.volume.name}.replaced-{order}")

    def prepare(self) -> None:
        """Create the staging directory. New parents are private too, because everyone may write to many volumes."""
        make_directory(self.staging)

    def take_over(self, earlier: Replacement) -> None:
        """Start from the files of an earlier restore of this volume. restic checks their content."""
        if not earlier.staging.is_symlink():
            earlier.staging.rename(self.staging)

    def sync(self) -> None:
        """Make the restored files survive a power cut. Source: syncfs(2)."""
        handle = os.open(self.staging / "data", os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)  # a backup may be hostile
        try:
            if ctypes.CDLL(None, use_errno=True).syncfs(handle):
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        finally:
            os.close(handle)

    def is_ready(self) -> bool:
        """Return True if the restored files are there. In a mount point, a pod can put links in their place."""
        paths = (self.staging, self.replaced, self.staging / "data", self.staging / "arriving")
        return (self.staging / "data").is_dir() and not any(path.is_symlink() for path in paths)

    def swap(self) -> None:
        """Put the restored files in place. After a power cut, a second call does the rest."""
        restored = self.staging / "data"
        if self._is_mount:
            self._swap_entries(restored, self.staging / "arriving")
        elif is_present(restored):
            if is_present(self.volume) and not is_present(self.replaced):  # the kubelet may have created an empty one
                self.volume.rename(self.replaced)
            restored.rename(self.volume)
        with suppress(OSError):
            self.replaced.rmdir()  # it is empty
        sync_to_disk(self.staging.parent)
        self.discard()

    def _swap_entries(self, restored: Path, arriving: Path) -> None:
        if is_present(restored):
            self.replaced.mkdir(0o700, exist_ok=True)
            _move_entries(self.volume, self.replaced)
            restored.rename(arriving)
        if is_present(arriving):
            _move_entries(arriving, self.volume)
            os.chown(self.volume, arriving.stat().st_uid, arriving.stat().st_gid)
            shutil.copystat(arriving, self.volume)

    def discard(self) -> None:
        """Delete the staging directory."""
        with suppress(OSError):
            delete_tree(self.staging)


def provide_directory(path: Path) -> None:
    """Create an empty volume, unless it is there. A pod may write to it as any user, and new parents are private."""
    if not path.is_dir():
        make_directory(path)
        path.chmod(0o777)
        sync_to_disk(path)


def _move_entries(source: Path, target: Path) -> None:
    for name in os.listdir(source):
        if not name.startswith(OWN_NAMES):
            (source / name).rename(target / name)
    sync_to_disk(source, target)
