"""Finds the pods on this machine that can write to a directory, from /proc and the cgroups. These functions block.

Source: proc_pid_mountinfo(5), proc_pid_maps(5); the kubelet's cm/cgroup_manager_linux.go for the names of cgroups.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path, PurePath, PurePosixPath

from kairos_sdk.host.mounts import Mount, mounts_of

CGROUPS = Path("/sys/fs/cgroup")

_POD = re.compile(r"(kubepods.*-)?pod[-_0-9a-f]{32,36}(\.slice)?")
_OF_KUBELET = ("/volumes/kubernetes.io~", "/volume-subpaths/")  # a pod that mounts the host's / sees these too


def writers(*directories: Path) -> set[Path]:
    """Return the cgroups of the pods that mount one of some directories, or a part, for writing. Raises OSError."""
    places = []
    for directory in directories:
        real = PurePosixPath(directory.resolve())
        own = mount_of(real)
        places.append((own.device, own.root / real.relative_to(own.point)))

    def is_writer(pid: str) -> bool:
        with suppress(OSError):  # the process has exited
            mounts = [each for each in mounts_of(pid) if each.is_writable]
            for device, root in places:
                points = (
                    str(each.point) for each in mounts if each.device == device and each.root.is_relative_to(root)
                )
                if any(not any(part in point for part in _OF_KUBELET) for point in points):
                    return True
        return False

    return {pod for pod in _pods() if any(is_writer(pids[0]) for pids in _processes(pod))}


def touch_mapped_files(pods: Iterable[Path], *directories: Path) -> None:
    """Update the ctime of the files that pods map for writing, so that restic reads them again. Raises OSError.

    A write to a mapped page that is already dirty changes no timestamp.
    """
    devices = {directory.stat().st_dev for directory in directories}
    for pid in (pid for pod in pods for pids in _processes(pod) for pid in pids):
        with suppress(OSError), open(f"/proc/{pid}/maps", "rb") as maps:
            for start, end in re.findall(rb"(?m)^(\w+)-(\w+) rw.s ", maps.read()):
                with suppress(OSError):
                    _touch(f"/proc/{pid}/map_files/{int(start, 16):x}-{int(end, 16):x}", devices)


def _touch(link: str, devices: set[int]) -> None:
    handle = os.open(link, os.O_PATH)  # a pod that is not frozen may map another file there at any time
    try:
        found = os.fstat(handle)
        if found.st_dev in devices:
            os.chmod(f"/proc/self/fd/{handle}", stat.S_IMODE(found.st_mode))
    finally:
        os.close(handle)


def mount_of(real: PurePath) -> Mount:
    """Return the mount that has a path without links. Raises OSError."""
    above = [each for each in mounts_of("self") if real.is_relative_to(each.point)]
    return max(reversed(above), key=lambda each: len(each.point.parts))


def _pods() -> Iterator[Path]:
    top = CGROUPS if (CGROUPS / "cgroup.controllers").exists() else CGROUPS / "freezer"
    for directory, children, _ in os.walk(top):
        yield from (Path(directory, name) for name in children if _POD.fullmatch(name))
        children[:] = [name for name in children if not _POD.fullmatch(name)]


def _processes(pod: Path) -> Iterator[list[str]]:
    """Yield the process IDs of each container of a pod."""
    for directory, _, _ in os.walk(pod):
        with suppress(OSError):
            if pids := Path(directory, "cgroup.procs").read_text().split():
                yield pids
