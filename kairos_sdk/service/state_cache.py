"""Remembers an init system's answer about a service, for as long as its processes and files show no change.

The agent asks every few seconds. Starting `systemctl` or `rc-service` each time would be most of its idle CPU time.
Source: proc_pid_stat(5).
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from kairos_sdk.host.files import read_or_empty

MAX_AGE = 300.0
"""Seconds after which the init system is asked anyway, in case it keeps its state in files that are unknown here."""


@dataclass(frozen=True, slots=True)
class _Entry[T]:
    state: T
    is_unchanged: Callable[[], bool]
    expires_at: float


class StateCache[T]:
    """The last known state of each service."""

    def __init__(self) -> None:
        self._entries: dict[str, _Entry[T]] = {}

    def get(self, service: str) -> T | None:
        """Return the state of a service, or None if the init system must be asked."""
        entry = self._entries.get(service)
        if entry is not None and time.monotonic() < entry.expires_at and entry.is_unchanged():
            return entry.state
        self._entries.pop(service, None)
        return None

    def keep(self, service: str, state: T, is_unchanged: Callable[[], bool]) -> None:
        """Remember the state of a service until `is_unchanged` returns False."""
        self._entries[service] = _Entry(state, is_unchanged, time.monotonic() + MAX_AGE)

    def forget(self, service: str) -> None:
        """Drop the state of a service, after a change that its files may not show."""
        self._entries.pop(service, None)


def file_version(path: Path) -> tuple[int, int] | None:
    """Return a value that changes with a file, a link or a directory's entries; None if there is no such file."""
    try:
        found = path.lstat()
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns


def process_identity(pid: int | str) -> tuple[int, int] | None:
    """Return the pid and start time of a running process, or None. The kernel may reuse the pid alone."""
    if not str(pid).isdecimal():
        return None
    return parse_identity(read_or_empty(Path(f"/proc/{pid}/stat")))


def parse_identity(stat: str) -> tuple[int, int] | None:
    """Return (pid, start time) from a line of /proc/PID/stat, or None if the process has exited."""
    head, _, tail = stat.rpartition(")")  # the process name may contain spaces and parentheses
    fields = tail.split()
    pid = head.partition(" ")[0]
    if len(fields) < 20 or not pid.isdecimal() or not fields[19].isdecimal() or fields[0] in "ZX":
        return None
    return int(pid), int(fields[19])
