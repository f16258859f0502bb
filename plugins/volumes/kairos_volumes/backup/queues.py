"""Limits the scheduled backups that run at once, without letting long ones hold up short ones."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from kairos_core.host.threads import uninterrupted

AT_ONCE = 2
"""Backups that run at the same time in each queue. Each needs the memory of one restic for each of its claims."""


def time_limits(interval: float) -> Sequence[float | None]:
    """Return the seconds for which a backup may run in each queue: by default 2 minutes, an hour, and no limit."""
    return max(interval / 30, 5), max(interval, 60), None


class Queues:
    """A backup starts in the first queue, and goes on in the next one when its time is up.

    If that one is full, the backup is cancelled, and starts again when there is room. So a backup waits only for a
    limited time, or for others that have taken as long as it has.
    """

    def __init__(self, limits: Sequence[float | None]) -> None:
        self._queues = [(asyncio.Semaphore(AT_ONCE), limit) for limit in limits]

    async def run(self, start: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a backup to its end."""
        task: asyncio.Task[None] | None = None
        try:
            for slots, limit in self._queues:
                if task is not None and slots.locked():
                    await _cancel(task)
                    task = None
                async with slots:
                    task = task or asyncio.create_task(start())
                    await asyncio.wait([task], timeout=limit)
                    if task.done():
                        return task.result()
        finally:
            if task is not None:
                await _cancel(task)


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await uninterrupted(asyncio.wait([task]))
