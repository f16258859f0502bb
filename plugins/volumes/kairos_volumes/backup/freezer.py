"""Freezes cgroups, and thaws them when standard input closes or the time is up. So a killed agent leaves no pod frozen.

Usage: python -I -S freezer.py SECONDS CGROUP...

It prints one line when it starts to freeze, and one once all are frozen. It exits with 0 only if they stayed frozen
until standard input closed. It first locks each cgroup, because two volumes of one pod must not thaw each other.
Source: the kernel's admin-guide, cgroup-v2.rst (cgroup.freeze) and cgroup-v1/freezer-subsystem.rst.
"""

import fcntl
import os
import select
import signal
import sys
import time
from collections.abc import Iterable
from contextlib import suppress

TIMED_OUT = 3
"""The exit code if the time was up."""


def thaw_unless_locked(groups: Iterable[str]) -> None:
    """Thaw the cgroups that no running freezer looks after."""
    for group in groups:
        with suppress(OSError):
            handle = os.open(group, os.O_RDONLY)
            try:
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
                _set(group, is_frozen=False)
            finally:
                os.close(handle)


def _set(group: str, *, is_frozen: bool) -> None:
    is_v1 = os.path.exists(f"{group}/freezer.state")
    with open(f"{group}/freezer.state" if is_v1 else f"{group}/cgroup.freeze", "r+") as file:
        file.write(("THAWED", "FROZEN")[is_frozen] if is_v1 else str(int(is_frozen)))


def _is_frozen(group: str) -> bool:
    is_v1 = os.path.exists(f"{group}/freezer.state")
    with open(f"{group}/freezer.state" if is_v1 else f"{group}/cgroup.events") as file:
        return not {"FROZEN\n", "frozen 1\n"}.isdisjoint(file)


def main(seconds: float, groups: list[str]) -> int:
    """Return the exit code. Raises OSError."""
    for group in sorted(groups):
        fcntl.flock(os.open(group, os.O_RDONLY), fcntl.LOCK_EX)
    os.write(1, b"locked\n")
    deadline = time.monotonic() + seconds
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        while time.monotonic() < deadline and not all(map(_is_frozen, groups)):
            for group in groups:
                _set(group, is_frozen=True)
            time.sleep(0.002)
        os.write(1, b"frozen\n")
        if time.monotonic() >= deadline or not select.select([0], [], [], max(0, deadline - time.monotonic()))[0]:
            return TIMED_OUT
        return 0 if all(map(_is_frozen, groups)) else 1
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        for group in groups:
            with suppress(OSError):
                _set(group, is_frozen=False)


if __name__ == "__main__":
    sys.exit(main(float(sys.argv[1]), sys.argv[2:]))
