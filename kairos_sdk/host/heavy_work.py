"""Runs programs that need much memory, so that they take none from the user's pods.

work = HeavyWork("the backup", 150_000_000)
async with work.reserve(), work.process("restic", "backup") as process:
    await process.wait()
"""

from __future__ import annotations

import asyncio
import os
import time
from asyncio.subprocess import Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from weakref import WeakKeyDictionary

from kairos_sdk.errors import OperationError
from kairos_sdk.host.memory_usage import allocated_memory, available_memory, oom_kills
from kairos_sdk.host.oom_score import make_first_victim
from kairos_sdk.host.processes import child_process
from kairos_sdk.text import format_size

__all__ = ["HeavyWork"]

MEMORY_TIMEOUT = 300.0
"""Seconds that work waits for memory. A longer wait outlasts longer peaks, but delays the report of a failure."""

POLL_INTERVAL = 2.0
"""Seconds between two measurements during a wait. The kernel has no event for free memory."""

_KILLED = -9
"""The exit status after SIGKILL. Windows has no name for it, and a laptop runs such programs too."""

_ADVICE = "Stop or move a pod there, or add memory"

_reservations: WeakKeyDictionary[asyncio.AbstractEventLoop, set[HeavyWork]] = WeakKeyDictionary()
"""The running work of all plugins of an agent."""


class OutOfMemoryError(OperationError):
    """Work has not started for lack of memory, or the kernel has killed it."""


class HeavyWork:
    """An operation whose programs together need `size` bytes. `name` and `machine` are words for messages."""

    def __init__(self, name: str, size: int, machine: str = "the machine") -> None:
        self.waiting = ""
        """A text for the user while `reserve` waits, otherwise empty."""
        self._name = name
        self._size = size
        self._machine = machine
        self._processes: set[Process] = set()
        self._earlier_kills = 0

    @asynccontextmanager
    async def reserve(self, timeout: float = MEMORY_TIMEOUT) -> AsyncIterator[None]:
        """Wait until the memory is available, and keep it from other work until the block ends.

        Do this before you pause anything of the user's. Raises OutOfMemoryError after `timeout` seconds.
        """
        running = _reservations.setdefault(asyncio.get_running_loop(), set())
        await self._wait(running, timeout)
        running.add(self)
        try:
            yield
        finally:
            running.remove(self)

    @asynccontextmanager
    async def process(self, *command: str | os.PathLike[str], **options: Any) -> AsyncIterator[Process]:
        """Like `child_process`, for a program that the kernel kills before any pod. Raises OutOfMemoryError then."""
        earlier_kills = oom_kills()  # other programs of this work may start later
        async with child_process(*command, **options) as process:
            self.add(process)
            yield process
            if process.returncode == _KILLED and oom_kills() > earlier_kills:
                raise self._killed()

    def add(self, process: Process) -> None:
        """Make a process that has just started a part of this work, and the kernel's first victim."""
        make_first_victim(process.pid)
        self._earlier_kills = oom_kills()
        self._processes = {process, *(each for each in self._processes if each.returncode is None)}

    def raise_if_killed(self) -> None:
        """After a failure, raise OutOfMemoryError if the kernel has killed for memory since the last start."""
        if oom_kills() > self._earlier_kills:
            raise self._killed()

    def _killed(self) -> OutOfMemoryError:
        return OutOfMemoryError(f"{self._machine} ran out of memory, so the kernel killed {self._name}. {_ADVICE}")

    async def _wait(self, running: set[HeavyWork], timeout: float) -> None:
        deadline = time.monotonic() + timeout
        try:
            while (available := available_memory()) is not None:
                available = max(0, available - sum(each._unused() for each in running))
                if available >= self._size:
                    return
                sizes = f"{format_size(available)} available, {format_size(self._size)} needed"
                if running:
                    sizes += f", while {min(each._name for each in running)} runs"
                if time.monotonic() >= deadline:
                    advice = "Try again when that has ended" if running else _ADVICE
                    raise OutOfMemoryError(f"{self._machine} has too little memory for {self._name}: {sizes}. {advice}")
                self.waiting = f"waiting for memory: {sizes}"
                await asyncio.sleep(POLL_INTERVAL)
        finally:
            self.waiting = ""

    def _unused(self) -> int:
        """Return the reserved bytes that the kernel still counts as available."""
        used = sum(allocated_memory(each.pid) for each in self._processes if each.returncode is None)
        return max(0, self._size - used)
