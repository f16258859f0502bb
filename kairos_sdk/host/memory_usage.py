"""Reads how much memory this process may still use, and how often the kernel has killed for memory.

Sources: proc_meminfo(5), proc_pid_status(5), and the kernel's admin-guide/cgroup-v2.rst and cgroup-v1/memory.rst.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from kairos_sdk.host.files import read_or_empty


def total_memory(root: Path = Path("/")) -> int | None:
    """Return the bytes of memory that Linux can use, or None if the system does not tell."""
    return _field(root / "proc/meminfo", "MemTotal")


def available_memory(root: Path = Path("/")) -> int | None:
    """Return the bytes that a new child process can use without swapping, or None if the system does not tell.

    The limits of this process's cgroups count too, because a container's /proc/meminfo describes its host.
    """
    sizes = [_field(root / "proc/meminfo", "MemAvailable"), *map(_below_limit, _cgroups(root))]
    return min((size for size in sizes if size is not None), default=None)


def oom_kills(root: Path = Path("/")) -> int:
    """Return how many processes of this cgroup the kernel has killed for memory; without one, of the machine."""
    files = [cgroup / name for cgroup in _cgroups(root) for name in ("memory.events", "memory.oom_control")]
    counts = (_field(file, "oom_kill") for file in (*files, root / "proc/vmstat"))
    return next((count for count in counts if count is not None), 0)


def allocated_memory(pid: int) -> int:
    """Return the bytes that a process and its descendants have allocated. Mapped files do not count."""
    size = _field(Path(f"/proc/{pid}/status"), "RssAnon") or 0
    with suppress(OSError):  # it has exited
        for thread in Path(f"/proc/{pid}/task").iterdir():
            size += sum(allocated_memory(int(child)) for child in read_or_empty(thread / "children").split())
    return size


def _cgroups(root: Path) -> Iterator[Path]:
    """Yield this process's memory cgroup, and then its ancestors. A container may see only the last of them."""
    for line in read_or_empty(root / "proc/self/cgroup").splitlines():
        _, controllers, name = line.split(":", 2)
        if controllers in ("", "memory"):  # cgroup v2 names no controller
            path = Path(name.lstrip("/"))
            yield from (root / "sys/fs/cgroup" / controllers / each for each in (path, *path.parents))


def _below_limit(cgroup: Path) -> int | None:
    """Return the bytes until a cgroup's limit, or None if it has none. The kernel reclaims cached files first."""
    for limit_file, usage_file, prefix in (
        ("memory.max", "memory.current", ""),
        ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
    ):
        with suppress(ValueError):  # the file is missing, or says "max"
            unused = int(read_or_empty(cgroup / limit_file)) - int(read_or_empty(cgroup / usage_file))
            cached = (_field(cgroup / "memory.stat", prefix + name) or 0 for name in ("active_file", "inactive_file"))
            return max(0, unused + sum(cached))
    return None


def _field(file: Path, name: str) -> int | None:
    found = re.search(rf"^{name}:?\s+(\d+)( kB)?$", read_or_empty(file), re.MULTILINE)
    if found is None:
        return None
    return int(found[1]) * (1024 if found[2] else 1)
