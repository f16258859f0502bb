"""Freezes cgroups, and thaws them when standard input closes or the time is up. So a killed agent leaves no pod frozen.

Usage: python -I -S freezer.py SECONDS CGROUP...

It prints one line when it starts to freeze, and another one if all are frozen in time.
Source: the kernel's admin-guide, cgroup-v2.rst (cgroup.freeze) and cgroup-v1/freezer-subsystem.rst.
"""

import os
import select
import signal
import sys
import time
from collections.abc import Iterable
from contextlib import suppress

TIMED_OUT = 3
"""The exit code if the time was up."""


def thaw(groups: Iterable[str]) -> None:
    """Thaw those of the cgroups that still exist."""
    for group in groups:
        with suppress(OSError):
            _set(group, is_frozen=False)


def is_frozen(group: str) -> bool:
    """Return True if all processes of a cgroup are frozen. Raises OSError."""
    is_v1 = os.path.exists(f"{group}/freezer.state")
    with open(f"{group}/freezer.state" if is_v1 else f"{group}/cgroup.events") as file:
        return not {"FROZEN\n", "frozen 1\n"}.isdisjoint(file)


def _set(group: str, *, is_frozen: bool) -> None:
    is_v1 = os.path.exists(f"{group}/freezer.state")
    with open(f"{group}/freezer.state" if is_v1 else f"{group}/cgroup.freeze", "r+") as file:
        file.write(("THAWED", "FROZEN")[is_frozen] if is_v1 else str(int(is_frozen)))


def main(seconds: float, groups: list[str]) -> int:
    """Return the exit code. Raises OSError."""
    os.write(1, b"freezing\n")
    deadline = time.monotonic() + seconds
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        while not all(map(is_frozen, groups)):
            if time.monotonic() >= deadline:
                return TIMED_OUT
            for group in groups:
                _set(group, is_frozen=True)
            time.sleep(0.002)
        os.write(1, b"frozen\n")
        is_closed = select.select([0], [], [], max(0, deadline - time.monotonic()))[0]
        return 0 if is_closed else TIMED_OUT
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        thaw(groups)


if __name__ == "__main__":
    sys.exit(main(float(sys.argv[1]), sys.argv[2:]))
