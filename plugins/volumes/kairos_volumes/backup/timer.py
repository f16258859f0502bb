"""A timeout that also counts the time in which the machine was suspended, or its clock was behind."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from kairos_core import JobHost

LOOK = 30.0
"""Seconds between two looks at the wall clock."""


@asynccontextmanager
async def timeout_by_either_clock(host: JobHost, seconds: float | None) -> AsyncIterator[None]:
    """Like `asyncio.timeout`, but it also ends when the wall clock has advanced that far.

    A wall clock that the peers contradict does not count: a backup from the future would misdate all later ones.
    """
    if seconds is None:
        yield
        return
    end = time.time() + seconds

    async def watch(limit: asyncio.Timeout) -> None:
        while time.time() < end or host.clock_offset:  # noqa: ASYNC110 - nothing announces a change of the clock
            # The timers of all volumes look at the same moment, so that the agent wakes only once.
            await asyncio.sleep(LOOK - asyncio.get_running_loop().time() % LOOK)
        if not limit.expired():
            limit.reschedule(asyncio.get_running_loop().time())

    async with asyncio.timeout(seconds) as limit:
        watcher = asyncio.create_task(watch(limit))
        try:
            yield
        finally:
            watcher.cancel()
