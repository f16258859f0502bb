"""Writes to the disk from a thread. One fsync can take seconds, in which the event loop must still answer its peers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

__all__ = ["BackgroundWriter", "finish_in_thread"]


async def uninterrupted[T](work: Awaitable[T]) -> T:
    """Await `work` to its end, however often the caller is cancelled. A cancellation is raised afterwards."""
    task = asyncio.ensure_future(work)
    cancellation = None
    outcome = asyncio.gather(task, return_exceptions=True)
    while not outcome.done():
        try:
            await asyncio.shield(outcome)
        except asyncio.CancelledError as error:
            cancellation = error
    if cancellation is not None:
        raise cancellation
    return task.result()


async def finish_in_thread[**P, T](work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run a blocking function in a thread, and wait for it to finish even if the caller is cancelled.

    So the function cannot change a file after the caller has ended.
    """
    return await uninterrupted(asyncio.to_thread(work, *args, **kwargs))


class BackgroundWriter:
    """Writes one file for code that does not wait for the result.

    Inside `async with`, writes run in a thread, one at a time, and the block ends only after the last one. Outside,
    `submit` blocks.
    """

    def __init__(self) -> None:
        self._is_open = False
        self._next: Callable[[], object] | None = None
        self._task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> None:
        self._is_open = True

    async def __aexit__(self, *_: object) -> None:
        try:
            if self._task is not None:
                await uninterrupted(self._task)
        finally:
            self._is_open = False

    def submit(self, write: Callable[[], object]) -> None:
        """Call `write`, which must handle its own errors. It replaces an earlier one that has not begun."""
        if not self._is_open:
            write()
            return
        self._next = write
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._write_all())

    async def _write_all(self) -> None:
        while (write := self._next) is not None:
            self._next = None
            await finish_in_thread(write)
