"""Replaces the operating system in this interpreter permanently."""

from __future__ import annotations

from kairos_testing.virtual.system import (
    clocks,
    descriptors,
    event_loop,
    file_locks,
    files,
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
    for part in (clocks, threads, descriptors, files, file_locks, sockets, tls, event_loop, libraries, processes):
        part.install()
    internals.replace_copies(clocks.monotonic, kernel.entropy, threads.Lock, event_loop.Selector)
