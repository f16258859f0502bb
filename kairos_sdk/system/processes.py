"""Starts programs in the background, and measures time across the computer's sleep."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from typing import IO, Any


def start_detached(
    command: Sequence[str], output: IO[Any] | int = subprocess.DEVNULL, environment: Mapping[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Start a program that outlives this process and its terminal, and does not get its Ctrl-C. Raises OSError.

    Use the result's `poll` to see whether it still runs, and `terminate` to stop it.
    """
    options: dict[str, Any] = {"start_new_session": True}
    if sys.platform == "win32":
        # With DETACHED_PROCESS, each of the program's own children would open a console window.
        options = {"creationflags": subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP}
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment, **options)


def seconds_since_boot() -> float:
    """Return a monotonic time that, unlike `time.monotonic` on Linux and macOS, also counts the computer's sleep."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "win32":  # noqa: RET505 - mypy skips only branches
        return time.monotonic()
    else:
        return time.clock_gettime(time.CLOCK_MONOTONIC)
