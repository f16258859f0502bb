"""Finds the disks that refuse writes, or hang."""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kairos_app.builtin.machine_health.faults import DiskFault
from kairos_sdk.host.blocking import in_thread
from kairos_sdk.host.disk_errors import write_error

WAIT = 20.0
"""Seconds for which one check waits for the disks."""

HUNG_AFTER = 3
"""Checks in a row without an answer after which a disk hangs. A busy SD card can stall for tens of seconds."""


class DiskProbe:
    """Tests disks in a thread. While that thread hangs, no other is started."""

    def __init__(self) -> None:
        self._faults: dict[str, DiskFault] = {}
        self._test: asyncio.Task[dict[str, DiskFault]] | None = None
        self._testing = Path("/")
        self._missed = 0

    async def check(self, paths: Sequence[Path]) -> dict[str, DiskFault]:
        """Return the fault of each failed disk, by its mount point. One that hangs is named by its path.

        Each disk is tested at the first of its `paths`; see `write_error`.
        """
        if self._test is None:
            self._test = asyncio.create_task(in_thread(lambda _: self._test_all(paths)))
            self._missed = 0
        try:
            await asyncio.wait({self._test}, timeout=WAIT)
        except asyncio.CancelledError:
            self._test.cancel()
            self._test = None
            raise
        if self._test.done():
            test = self._test
            self._test = None
            self._faults = test.result()
            return self._faults
        self._missed += 1
        if self._missed < HUNG_AFTER:
            return self._faults
        return self._faults or {str(self._testing): DiskFault.HUNG}

    def _test_all(self, paths: Sequence[Path]) -> dict[str, DiskFault]:
        faults: dict[int | None, tuple[str, DiskFault]] = {}
        tested: set[int | None] = set()
        for path in paths:
            self._testing = path
            device = _device_of(path)
            if device in faults or (device in tested and not _is_mounted_read_only(path)):
                continue
            if device is not None:
                tested.add(device)
            if error := write_error(path):
                fault = DiskFault.READ_ONLY if error == errno.EROFS else DiskFault.IO_ERRORS
                faults[device] = str(_mount_point(path, device)), fault
        return dict(faults.values())


def _device_of(path: Path) -> int | None:
    try:
        return path.stat().st_dev
    except OSError:  # it is missing, or the disk has failed
        return None


def _is_mounted_read_only(path: Path) -> bool:
    """Return True if the mount is read-only. A bind mount can be so although its disk is not."""
    with suppress(OSError):
        return bool(os.statvfs(path).f_flag & os.ST_RDONLY)
    return False


def _mount_point(path: Path, device: int | None) -> Path:
    """Return the top directory of a path's device, or the path itself if a failing disk does not tell its device."""
    top = Path(os.path.realpath(path))
    while device is not None and top != top.parent and _device_of(top.parent) == device:
        top = top.parent
    return top
