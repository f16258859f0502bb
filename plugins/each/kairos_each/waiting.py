"""Runs the command's work so that a signal lets it clean up, and says what it is waiting for."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

import click

from kairos_app.cli.progress import Reminder
from kairos_sdk.system.event_loop import on_signals, run


def run_until_signal[T](work: Coroutine[Any, Any, T]) -> T:
    """Return the result of `work`. Ctrl-C, `kill` and a closed terminal cancel it, and then raise click.Abort."""

    async def main() -> T:
        task = asyncio.create_task(work)
        on_signals(task.cancel, "SIGINT", "SIGTERM", "SIGHUP")
        return await task

    try:
        return run(main())
    except asyncio.CancelledError:
        raise click.Abort from None


@contextmanager
def reminding(message: Callable[[], str]) -> Iterator[None]:
    """Print a message from time to time, while a block of asynchronous code takes long."""

    async def remind() -> None:
        reminder = Reminder()
        while True:
            await asyncio.sleep(1)
            reminder.remind(message())

    task = asyncio.create_task(remind())
    try:
        yield
    finally:
        task.cancel()
