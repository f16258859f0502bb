"""Reads the clocks of this machine for network time, and waits for events with a time limit."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable

from kairos_core.node.network_time import NetworkTime


class SystemClock(NetworkTime):
    """A `NetworkTime` (wall clock corrected by peers) that takes its readings from the system clocks."""

    def __init__(self, wall: Callable[[], float] = time.time) -> None:
        super().__init__()
        self._wall = wall

    def now(self) -> float:
        """Return the wall time (unix seconds) that this node uses."""
        return self.read(self._wall(), time.monotonic())


def seconds_asleep() -> int:
    """Return for how long this machine was suspended since it booted, or 0 on a system that does not tell."""
    asleep = 0.0
    if sys.platform == "linux":
        asleep = time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()
    return round(asleep)


async def wait_until_set(event: asyncio.Event, seconds: float | None) -> bool:
    """Wait for an event, for at most `seconds` (None: no limit). Return False if the time has run out."""
    try:
        async with asyncio.timeout(seconds):
            return await event.wait()
    except TimeoutError:
        return False
