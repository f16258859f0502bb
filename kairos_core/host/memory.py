"""Tunes the garbage collector and the allocator, and returns freed memory to the system.

A start takes more memory than a node at rest: modules are read, dozens of TLS handshakes run at once, the whole ledger
comes in. glibc keeps the memory that is freed then, in pieces between blocks that are still in use.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
from collections.abc import Iterator
from contextlib import contextmanager

FIRST_TRIM = 15.0
"""Seconds after the start: the network has been joined by then."""

TRIM_INTERVAL = 600.0
"""Seconds between further trims. Each costs a few milliseconds; raising it keeps the memory of a burst for longer."""


@contextmanager
def permanent_objects() -> Iterator[None]:
    """Pause the garbage collector, then exempt all objects that exist from later collections (`gc.freeze`).

    For the imports of a start, once in a process: modules and classes stay, and each full collection would scan them
    for 70 ms. Reference cycles that are garbage by then stay too, 0.4 MB in an agent.
    """
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        gc.enable()


async def keep_small() -> None:
    """Give free memory back now and then, until cancelled."""
    pause = FIRST_TRIM
    while True:
        await asyncio.sleep(pause)
        give_back()
        pause = TRIM_INTERVAL


def expect_large_buffers() -> None:
    """Let glibc reuse buffers of some hundred kB; else it unmaps each, and the next one costs its page faults again.

    Freeing one mapped block raises the thresholds for mapping and trimming to its size (mallopt(3), M_MMAP_THRESHOLD).
    """
    bytes(4 << 20)


def give_back() -> None:
    """Return free memory to the system, where the C library can (malloc_trim(3); musl does so by itself)."""
    gc.collect()  # objects in reference cycles hold memory too
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(ctypes.c_size_t(0))
