"""Keeps Kubernetes from starting while a disk with its data is not mounted.

With `nofail`, a machine boots without such a disk. Kubernetes would then take its data for lost, or write new data to
the directory beneath, which the next mount hides. The agent checks before it changes anything. For the init system,
which starts Kubernetes at boot, it lists the possible mount points in a file: see `Service.mounts`.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_core.model import Command, Finding, FindingKind, Remedy, Severity
from kairos_core.system.files import is_present
from kairos_sdk.host.fstab import FstabEntry, entries_above, escaped, is_mounted
from kairos_sdk.service.definition import File, Home
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor

__all__ = ["DataMounts", "require_unmoved"]

_NOT_MOUNTED = FindingKind("data-not-mounted", is_per_machine=True)

_log = logging.getLogger(__name__)


class DataMounts:
    """The mounts of /etc/fstab that hold an engine's `directories`. The methods that are not coroutines block."""

    def __init__(self, disk: Disk, home: Home, directories: Iterable[str]) -> None:
        self._disk = disk
        self._record = f"{home.state}/mounts"
        self._directories = [disk.path(name) for name in directories]

    async def obstacle(self, supervisor: Supervisor) -> Finding | None:
        """Return a finding while a disk is missing. First try to mount it, which nothing else does after the boot."""
        for entry in await asyncio.to_thread(self._missing):
            if entry.is_automatic:
                with suppress(EngineError):  # the usual case: the disk is still absent
                    await supervisor.mount(str(entry.point))
            if not await asyncio.to_thread(is_mounted, entry.point):
                message = f"{entry.point} is not mounted, so Kubernetes waits for its data there"
                return Finding("data", Severity.WRONG, message, _remedy(entry.point), kind=_NOT_MOUNTED)
        return None

    def require(self) -> None:
        """Raise EngineError if a disk is missing."""
        for entry in self._missing():
            raise EngineError(
                f"{entry.point} is not mounted, and is meant for Kubernetes' data; {_remedy(entry.point)}"
            )

    def file(self) -> File:
        """Return the list of the places where a missing mount would matter. Call `require` first.

        It also has those without a line in fstab, because the user may add one without restarting the agent.
        """
        real = [Path(os.path.realpath(each)) for each in self._directories]
        places = {place for each in real for place in (each, *each.parents[:-1])}
        places -= {entry.point for entry in self._entries() if not is_mounted(entry.point)}
        return File(self._record, "".join(f"{escaped(place)}\n" for place in sorted(places)), restarts=False)

    def examine(self) -> Sequence[Finding]:
        """Return a finding for each mount point beneath which Kubernetes has its data."""
        missing = self._missing()
        hiding = (each.point for each in self._entries() if each not in missing and not is_mounted(each.point))
        remedy = "if that line is outdated, remove it. If the disk has the right data, mount it and reboot"
        return [
            Finding(
                "data",
                Severity.NOTE,
                f"{point} is in /etc/fstab, but not mounted. A mount would hide the data that Kubernetes has there",
                remedy,
                code="data-beneath-mount",
                subject=str(point),
            )
            for point in hiding
        ]

    def warn_of_kept_data(self) -> None:
        """Log that a removal of Kubernetes cannot erase the missing disks. They may be dead, so it goes on."""
        for entry in self._missing():
            _log.warning("%s is not mounted, so the data and keys of Kubernetes on that disk stay", entry.point)

    def _entries(self) -> list[FstabEntry]:
        fstab = self._disk.path("/etc/fstab")
        return sorted({entry for directory in self._directories for entry in entries_above(directory, fstab)})

    def _missing(self) -> list[FstabEntry]:
        return [each for each in self._entries() if not is_mounted(each.point) and not self._runs_beneath(each.point)]

    def _runs_beneath(self, point: Path) -> bool:
        """Return True if Kubernetes has been using the bare directory, as it does with an outdated line in fstab."""
        try:
            if not self._disk.state().service or escaped(point) in (self._disk.read(self._record) or "").split():
                return False
        except EngineError:  # only root can tell
            return False
        return any(_has_files(each) for each in self._directories if each.resolve().is_relative_to(point))


def require_unmoved(disk: Disk, data_directory: str, database: str) -> None:
    """Raise EngineError if a master's `database`, a relative path, is still in the previous data directory."""
    before = disk.state().data_directory
    if (
        before
        and is_present(disk.path(f"{before}/{database}"))
        and not is_present(disk.path(f"{data_directory}/{database}"))
    ):
        raise EngineError(
            f"the data directory is now set to {data_directory}, but the cluster's data is in {before}. Set it back, "
            "or run kairos engine stop and move that directory"
        )


def _has_files(directory: Path) -> bool:
    try:
        return any(directory.iterdir())
    except OSError:
        return False


def _remedy(point: Path) -> Remedy:
    command = Command(shlex.join(("mount", str(point))))
    return Remedy("check the disk's cable and power, and run: ", command, ". If it is gone, remove it from /etc/fstab")
