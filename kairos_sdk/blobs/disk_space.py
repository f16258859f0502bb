"""Reports the file systems that are nearly out of space or inodes."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kairos_core import Engine, Finding, Severity
from kairos_core.model import Cause, Command, FindingKind, Remedy
from kairos_sdk.text import format_size

CHECK = "disk space"

LOW_SHARE = 0.1
"""The free share of the bytes or inodes below which a disk is nearly full. k3s evicts pods at half of that."""

MAX_LOW_BYTES = 50_000_000_000
"""The most bytes that LOW_SHARE asks for on a large disk. The kubelet's own threshold may ask for more."""

RECOVERY_SHARE = 0.02
"""The further share that must be free before the problem ends, so that a disk at the limit is reported only once."""

_AMPLE_SHARE = 0.5
"""The free share above which the kubelet's configuration files are not read."""

_DISK_NEARLY_FULL = FindingKind("disk-nearly-full", cause=Cause.NONE, is_per_machine=True)
_DISK_FEW_INODES = FindingKind("disk-few-inodes", cause=Cause.NONE, is_per_machine=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskSpace:
    """A file system. `free` and `used` are bytes, as in df(1): neither has the blocks that are reserved for root."""

    mount_point: str
    device: int
    size: int
    used: int
    free: int
    inodes: int  # 0 if the file system has no limit, as with Btrfs
    free_inodes: int


def node_directories(state_directory: Path, engine: Engine | None) -> list[Path]:
    """Return the directories whose disks every node checks."""
    return [state_directory, *(engine.data_directories() if engine else ())]


def measure_disks(directories: Iterable[Path]) -> list[DiskSpace]:
    """Measure each file system that holds one of the directories once. Missing directories are skipped.

    It blocks for as long as a network file system does not answer.
    """
    found: dict[int, DiskSpace] = {}
    for directory in directories:
        with suppress(OSError):
            device = directory.stat().st_dev
            if device not in found:
                found[device] = _measure(directory, device)
    return [each for each in found.values() if each.size]


def _measure(directory: Path, device: int) -> DiskSpace:
    status = os.statvfs(directory)
    top = directory.resolve()
    while top != top.parent and top.parent.stat().st_dev == device:
        top = top.parent
    return DiskSpace(
        mount_point=str(top),
        device=device,
        size=status.f_blocks * status.f_frsize,
        used=(status.f_blocks - status.f_bfree) * status.f_frsize,
        free=status.f_bavail * status.f_frsize,
        inodes=status.f_files,
        free_inodes=status.f_favail,
    )


class DiskCheck:
    """Turns measurements into findings, and remembers which disks were nearly full.

    With an `engine`, a disk is also nearly full shortly before the kubelet would evict pods.
    """

    def __init__(self, engine: Engine | None = None) -> None:
        self._engine = engine
        self._lacks_bytes: set[str] = set()
        self._lacks_inodes: set[str] = set()

    def examine(self, machine: str, disks: Iterable[DiskSpace]) -> Sequence[Finding]:
        """Return a finding for each of a machine's disks that lacks space, and for each that lacks inodes."""
        of_bytes = {}
        of_inodes = {}
        for disk in disks:
            point = disk.mount_point
            low = self._low_bytes(disk)
            enough = low + int(min(RECOVERY_SHARE * disk.size, low))
            if disk.free < (enough if point in self._lacks_bytes else low):
                of_bytes[point] = _space_finding(machine, disk, enough, self._image_cleanup(disk))
            low = int(LOW_SHARE * disk.inodes)
            enough = low + int(RECOVERY_SHARE * disk.inodes)
            if disk.free_inodes < (enough if point in self._lacks_inodes else low):
                of_inodes[point] = _inode_finding(machine, disk, enough)
        self._lacks_bytes = set(of_bytes)
        self._lacks_inodes = set(of_inodes)
        return [*of_bytes.values(), *of_inodes.values()]

    def _image_cleanup(self, disk: DiskSpace) -> str:
        """Return the command that deletes unused images, if Kubernetes has its data on this disk."""
        if self._engine is None or not (command := self._engine.image_cleanup()):
            return ""
        devices = {each.device for each in measure_disks(self._engine.data_directories())}
        return command if disk.device in devices else ""

    def _low_bytes(self, disk: DiskSpace) -> int:
        low = min(int(LOW_SHARE * (disk.used + disk.free)), MAX_LOW_BYTES)
        if self._engine is None or disk.free > _AMPLE_SHARE * disk.size:
            return low
        from kairos_sdk.blobs.eviction import kubelet_reserve  # noqa: PLC0415 - most machines never need it

        return max(low, kubelet_reserve(self._engine, disk.size))


def _space_finding(machine: str, disk: DiskSpace, enough: int, cleanup: str) -> Finding:
    free = f"{format_size(disk.free)} of {format_size(disk.used + disk.free)} are free"
    images = Remedy(
        f"To delete unused images, which must then be pulled or imported again, run on {machine}: ",
        Command(cleanup),
        ". ",
    )
    remedy = Remedy(
        f"delete files or enlarge the disk, until more than {format_size(enough)} are free. ",
        images if cleanup else "",
        f"To find the largest directories, run on {machine}: ",
        Command(f"sudo du -xh -d 4 {shlex.quote(disk.mount_point)} | sort -h | tail -20"),
    )
    message = f"the disk {disk.mount_point} of {machine} is nearly full: {free}"
    subject = f"{machine} {disk.mount_point}"
    return Finding(CHECK, Severity.WRONG, message, remedy, kind=_DISK_NEARLY_FULL, subject=subject)


def _inode_finding(machine: str, disk: DiskSpace, enough: int) -> Finding:
    free = f"{disk.free_inodes} of {disk.inodes} inodes are free"
    remedy = Remedy(
        f"delete at least {enough - disk.free_inodes} files. ",
        f"To find the directories with the most files, run on {machine}: ",
        Command(f"sudo du -x --inodes -d 4 {shlex.quote(disk.mount_point)} | sort -n | tail -20"),
    )
    message = f"the disk {disk.mount_point} of {machine} has too many files: {free}"
    subject = f"{machine} {disk.mount_point}"
    return Finding(CHECK, Severity.WRONG, message, remedy, kind=_DISK_FEW_INODES, subject=subject)
