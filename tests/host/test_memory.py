"""Freed memory is returned to the operating system."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest

from kairos_core.host import memory

BURST = """
from pathlib import Path
from kairos_core.host.memory import give_back

def resident():
    return int(Path("/proc/self/statm").read_text().split()[1]) * 4096

pieces = [bytes(600) for _ in range(100_000)]  # larger than what Python's own allocator takes
kept = pieces[::100]
del pieces
before = resident()
give_back()
print(before - resident())
"""

CYCLES = """
import gc, weakref
from kairos_core.host.memory import permanent_objects

class Cycle:
    def __init__(self):
        self.itself = self

with permanent_objects():
    assert not gc.isenabled()
    early = weakref.ref(Cycle())
assert gc.isenabled()
late = weakref.ref(Cycle())
gc.collect()
print(early() is None, late() is None)
"""


def test_the_garbage_collector_skips_only_objects_created_during_startup() -> None:
    done = subprocess.run([sys.executable, "-c", CYCLES], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["False", "True"]


def test_fragmented_free_memory_is_returned_to_the_system() -> None:
    done = subprocess.run([sys.executable, "-c", BURST], capture_output=True, text=True, check=True)
    assert int(done.stdout) > 20e6


async def test_memory_is_trimmed_soon_after_startup_and_then_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    done = asyncio.Event()
    pauses: list[float] = []

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 3:
            done.set()
            await asyncio.Event().wait()

    times: list[int] = []
    monkeypatch.setattr(memory.asyncio, "sleep", sleep)
    monkeypatch.setattr(memory, "give_back", lambda: times.append(1))
    task = asyncio.create_task(memory.keep_small())
    await done.wait()
    task.cancel()
    assert pauses == [memory.FIRST_TRIM, memory.TRIM_INTERVAL, memory.TRIM_INTERVAL]
    assert len(times) == 2
