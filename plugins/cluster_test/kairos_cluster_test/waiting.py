"""Waits for the cluster, and tells the user what for."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from kairos_app.cli.output import say
from kairos_app.cli.progress import Reminder

POLL = 1.0
"""Seconds between two looks at the cluster."""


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
