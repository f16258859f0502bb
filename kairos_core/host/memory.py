"""Tunes the garbage collector and the allocator, and returns freed memory to the operating system.

Startup needs more memory than an idle node: modules are loaded, dozens of TLS handshakes run concurrently, and the
whole ledger arrives. glibc keeps the freed memory as fragments between blocks that are still in use.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

from kairos_core.system import IS_LINUX

FIRST_TRIM = 15.0
"""Seconds from startup to the first memory trim. The node has joined the network by then."""

TRIM_INTERVAL = 600.0
"""Seconds between later trims. Each costs a few milliseconds; a higher value holds unused memory for longer."""


async def keep_small() -> None:
    """Periodically return free memory to the operating system, until cancelled."""
    pause = FIRST_TRIM
    while True:
        await asyncio.sleep(pause)
        give_back()
        pause = TRIM_INTERVAL


@cache
def expect_large_buffers() -> None:
    """Make glibc reuse buffers of a few hundred kB. By default it unmaps each one, which causes page faults.

    Freeing one mapped block raises the thresholds for mapping and trimming to its size (mallopt(3), M_MMAP_THRESHOLD).
    They never fall again, so only the first call does anything.
    """
    bytes(4 << 20)


def give_back() -> None:
    """Return free memory to the operating system with malloc_trim(3). With musl, this happens automatically."""
    gc.collect()  # objects in reference cycles hold memory too
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None) if IS_LINUX else None
    if trim is not None:
        trim(ctypes.c_size_t(0))


@contextmanager
def permanent_objects() -> Iterator[None]:
    """Pause the garbage collector, then exempt all existing objects from later collections (`gc.freeze`).

    Use it once, around the imports at startup: modules and classes are never freed, and each full collection would scan
    them for 70 ms. Reference cycles that are already garbage stay too (0.4 MB in an agent).
    """
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        gc.enable()
