"""How much memory restic needs, and how it gets by with little.

With two threads and GOGC=20, restic 0.18 allocates 70 MB in a backup of 200 MB, and 120 MB in its restore. Without
these settings, the backup needs 150 MB with 4 cores, and 400 MB with 16.
"""

from __future__ import annotations

import os

RESTIC_MEMORY = 150_000_000
"""Bytes that must be available before restic starts. With less, a pod may be killed; with more, small machines wait."""

FURTHER_MEMORY = 70_000_000
"""Bytes for each further claim of a group. Each has its own restic, and they read at the same time."""

WAIT_WHILE_STOPPED = 6.0
"""Seconds that work waits for memory while the volume's pods are stopped: only until the kernel has freed theirs."""

_MEMORY_FOR_A_THREAD = 200_000_000  # each needs 25 MB, so all of them take an eighth of what is available
_FEWEST_THREADS = 2


def go_settings(available: int | None) -> dict[str, str]:
    """Return the environment that limits restic to a part of the available bytes. Source: Go's package runtime."""
    if available is None:
        return {}
    settings = {}
    threads = max(available // _MEMORY_FOR_A_THREAD, _FEWEST_THREADS)
    if threads < (os.cpu_count() or 1):
        settings["GOMAXPROCS"] = str(threads)
    if threads == _FEWEST_THREADS:
        settings["GOGC"] = "20"  # the heap grows by a fifth between two collections, instead of doubling
    return settings
