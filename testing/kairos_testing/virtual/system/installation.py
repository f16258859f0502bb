"""Replaces the operating system in this interpreter permanently."""

from __future__ import annotations

from kairos_testing.virtual.system import (
    clocks,
    descriptors,
    event_loop,
    file_locks,
    files,
    fsync,
    internals,
    libraries,
    processes,
    sockets,
    threads,
    tls,
)
from kairos_testing.virtual.system.kernel import kernel


def install() -> None:
    """Call this before importing the code under test, whose modules may copy names from the standard library."""
    parts = (clocks, threads, descriptors, files, fsync, file_locks, sockets, tls, event_loop, libraries, processes)
    for part in parts:
        part.install()
    internals.replace_copies(clocks.monotonic, kernel.entropy, threads.Lock, event_loop.Selector)
