"""Waits for the cluster, and tells the user what for."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import TypeVar

from kairos_app.cli.output import say
from kairos_app.cli.progress import Reminder
from kairos_core import ApiServerUnavailableError

POLL = 1.0
"""Seconds between two looks at the cluster."""

OUTAGE = 30.0
"""Seconds for which the API server may be unavailable, as while another master takes over."""

T = TypeVar("T")


@asynccontextmanager
async def step(message: str) -> AsyncIterator[None]:
    """Print a message, and repeat it while the block runs."""

    async def remind() -> None:
        reminder = Reminder(say)
        while True:
            await asyncio.sleep(POLL)
            reminder.remind(message)

    say(message)
    reminding = asyncio.create_task(remind())
    try:
        yield
    finally:
        reminding.cancel()


async def retry(request: Callable[[], Awaitable[T]]) -> T:
    """Repeat a request during a short outage of the API server. Raises EngineError."""
    deadline = time.monotonic() + OUTAGE
    while time.monotonic() < deadline:
        with suppress(ApiServerUnavailableError):
            return await request()
        await asyncio.sleep(POLL)
    return await request()
