"""Keeps the files of mounted volumes safe while an engine removes Kubernetes from a machine.

Source: umount(2), mount_namespaces(7).
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_core.system.trees import MountPointError, delete_trees, explain_failure
from kairos_sdk.host.data_directory import old_data_behind
from kairos_sdk.host.mounts import mounts_below
from kairos_sdk.service.supervisor import run_program

__all__ = ["delete_data"]

UNMOUNT_TIMEOUT = 30.0
"""Seconds for one `umount`, which may write cached data to a server that no longer answers."""

_log = logging.getLogger(__name__)


async def unmount_volumes(kubelet: Path) -> None:
    """Unmount the pods' volumes in the directory of a stopped kubelet, as `unmount_below` does."""
    for name in ("pods", "plugins"):
        await unmount_below(kubelet / name)


async def unmount_below(directory: Path, prefix: str = "") -> None:
    """Unmount everything inside a directory, also if it is busy. `prefix` selects mount points by their names.

    A program that uses such a mount can continue. A mount that stays is only logged. Raises EngineError.
    """
    before: list[Path] = []
    with _removal_errors():
        while True:  # a mount may cover others
            points = [each for each in await asyncio.to_thread(mounts_below, directory) if each.name.startswith(prefix)]
            if not points or 0 < len(before) <= len(points):
                return
            before = points
            parents = {parent for point in points for parent in point.parents}
            distinct = set(points)
            for point in sorted(distinct):
                if distinct.isdisjoint(point.parents):
                    await _detach(point, has_submounts=point in parents)


async def require_no_mounts(directories: Iterable[Path], *, own_disks: Collection[Path] = ()) -> None:
    """Raise EngineError if anything but `own_disks` is mounted inside directories that another program will delete."""
    with _removal_errors():
        allowed = {Path(each) for each in map(os.path.realpath, own_disks)}
        for directory in directories:
            for point in await asyncio.to_thread(mounts_below, directory):
                if point not in allowed:
                    raise MountPointError.at(point)


async def delete_data(paths: Iterable[Path], *, own_disks: Collection[Path] = ()) -> None:
    """Call `delete_trees` in a thread. Raises EngineError, after everything else is deleted.

    Data that `Disk.retire` has left on another disk is deleted with the link to it.
    """
    with _removal_errors():
        found = (each for path in paths for each in (*old_data_behind(path), path))
        await asyncio.to_thread(delete_trees, found, own_disks=own_disks)


async def _detach(point: Path, *, has_submounts: bool) -> None:
    try:
        if has_submounts:  # otherwise the kernel would also unmount their originals, elsewhere on the host
            await run_program("mount", "--make-rslave", str(point), timeout=UNMOUNT_TIMEOUT)
        # -c and -i keep umount from accessing the volume. -f would also break the host's own mount of it (NFS, FUSE).
        await run_program("umount", "-l", "-c", "-i", str(point), timeout=UNMOUNT_TIMEOUT)
    except EngineError as error:
        _log.warning("cannot unmount %r: %s", str(point), error)


@contextmanager
def _removal_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise EngineError(f"cannot delete all files of Kubernetes: {explain_failure(error)}.") from None
