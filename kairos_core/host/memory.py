"""Tunes the garbage collector and the allocator, and returns freed memory to the operating system.

Startup needs more memory than an idle node: modules are loaded, dozens of TLS handshakes run concurrently, and the
whole ledger arrives. glibc keeps the freed memory as fragments between blocks that are still in use.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import re
from collections.abc import Iterator
from contextlib import contextmanager

from kairos_core.system import IS_LINUX

FIRST_TRIM = 15.0
"""Seconds from startup to the first memory trim. The node has joined the network by then."""

TRIM_INTERVAL = 600.0
"""Seconds between later trims. Each costs a few milliseconds; a higher value holds unused memory for longer."""

_CODE = re.compile(rb"^(\w+)-(\w+) r-xp \w+ \S+ [1-9]\d* .*?^Anonymous: +(\d+)", re.MULTILINE | re.DOTALL)
"""An executable mapping of a file in /proc/PID/smaps: its start, its end, and the kB that were modified."""

_MADV_DONTNEED = 4


async def keep_small() -> None:
    """Periodically return free memory to the operating system, until cancelled."""
    await asyncio.sleep(FIRST_TRIM)
    unmap_code()
    while True:
        give_back()
        await asyncio.sleep(TRIM_INTERVAL)


def unmap_code() -> None:
    """Unmap the machine code of Python and its libraries, much of which runs only at startup. Source: madvise(2).

    Code that runs again is mapped again. The rest stays in the page cache, where the kernel reclaims it before mapped
    pages. Mappings with modified pages, such as a debugger's breakpoints, are left alone.
    """
    try:
        with open("/proc/self/smaps", "rb") as file:
            mappings = _CODE.findall(file.read())
    except OSError:  # not Linux
        return
    for first, end, modified in mappings:
        if modified == b"0":
            start = int(first, 16)
            ctypes.CDLL(None).madvise(ctypes.c_void_p(start), ctypes.c_size_t(int(end, 16) - start), _MADV_DONTNEED)


def expect_large_buffers() -> None:
    """Make glibc reuse buffers of a few hundred kB. By default it unmaps each one, which causes page faults.

    Freeing one mapped block raises the thresholds for mapping and trimming to its size (mallopt(3), M_MMAP_THRESHOLD).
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
