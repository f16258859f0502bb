"""Ends the background tasks of a plugin's object, as the exit of an agent does."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Any

CANCEL_TIMEOUT = 30.0
"""Seconds in which a task must end after it was cancelled."""


@asynccontextmanager
async def agent_tasks() -> AsyncIterator[None]:
    """At the end, cancel the tasks that this block has created, directly or through those tasks.

    An engine has no method that closes it, and its tasks would compete with those of the next engine object. Raises
    AssertionError if a task ignores the cancellation.
    """
    loop = asyncio.get_running_loop()
    previous = loop.get_task_factory()
    is_inside = ContextVar("is_inside", default=False)  # tasks inherit it
    running: set[asyncio.Future[Any]] = set()

    def create(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> Any:
        task = previous(loop, coroutine, **options) if previous else asyncio.Task(coroutine, loop=loop, **options)
        if is_inside.get():
            running.add(task)
            task.add_done_callback(running.discard)
        return task

    token = is_inside.set(True)
    loop.set_task_factory(create)
    try:
        yield
    finally:
        loop.set_task_factory(previous)
        is_inside.reset(token)
        for task in running:
            task.cancel()
        if running:
            await asyncio.wait(running, timeout=CANCEL_TIMEOUT)
    assert all(task.done() for task in running), f"a task must end when it is cancelled: {running}"
