"""Runs blocking work in a thread: `finish_in_thread` for writes, and `in_thread` for work that may be abandoned."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable
from typing import Any

from kairos_core.host.threads import BackgroundWriter, finish_in_thread

__all__ = ["BackgroundWriter", "finish_in_thread"]


async def in_thread[T](work: Callable[[threading.Event], T]) -> T:
    """Run `work` in a new thread; return its result or raise its exception.

    The event is set when the caller stops waiting, and `work` should then return. `asyncio.to_thread` does not fit: the
    agent would wait for its threads on exit, and an unresponsive server can block one for a minute.
    """
    loop = asyncio.get_running_loop()
    stopped = threading.Event()
    outcome: asyncio.Future[T] = loop.create_future()

    def deliver(settle: Callable[[Any], None], value: Any) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(lambda: None if outcome.done() else settle(value))

    def run() -> None:
        try:
            result = work(stopped)
        except BaseException as error:
            deliver(outcome.set_exception, error)
        else:
            deliver(outcome.set_result, result)

    threading.Thread(target=run, daemon=True).start()
    try:
        return await outcome
    finally:
        stopped.set()
