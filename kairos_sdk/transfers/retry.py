"""Decides how long a transfer waits for a lost connection.

A transfer has no time limit while it makes progress. It gives up after MAX_OUTAGE without any, and must then keep what
has arrived, so that its next run continues from there. A refusal is no outage, and ends it at once.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

from kairos_core import KairosError
from kairos_sdk.errors import is_outage

__all__ = ["retry_outages"]

MAX_OUTAGE = 900.0
"""Seconds without progress after which a transfer gives up. A higher value reports a dead peer later."""

MIN_PAUSE = 1.0
"""Seconds between the first attempts. A router that gets a new address is back within a few seconds."""

MAX_PAUSE = 10.0
"""Seconds between later attempts. A higher value notices the end of an outage later."""


class StallTimer:
    """A time limit of `seconds` that starts again with each progress. `done` is the amount of work at the start."""

    def __init__(self, seconds: float = MAX_OUTAGE, *, done: int = 0) -> None:
        self._seconds = seconds
        self._done = done
        self._progress_at = time.monotonic()

    def update(self, done: int) -> None:
        """Note the amount of work so far. Only a new maximum is progress, so repeated work cannot go on for ever."""
        if done > self._done:
            self._done = done
            self.reset()

    def reset(self) -> None:
        """Note progress that has no amount."""
        self._progress_at = time.monotonic()

    @property
    def stalled_for(self) -> float:
        """The seconds since the last progress."""
        return time.monotonic() - self._progress_at

    @property
    def is_over(self) -> bool:
        """True if the transfer should give up."""
        return self.stalled_for >= self._seconds

    @property
    def pause(self) -> float:
        """The seconds to sleep before the next attempt."""
        return min(max(self.stalled_for / 4, MIN_PAUSE), MAX_PAUSE)


async def retry_outages[T](
    attempt: Callable[[], Awaitable[T]], *, done: Callable[[], int] = lambda: 0, seconds: float = MAX_OUTAGE
) -> T:
    """Return the result of `attempt`, and repeat it while it fails because of an outage.

    `done` returns the amount of work so far, such as the bytes that have arrived. Raises the last error after `seconds`
    of failures without progress, and any other error at once.
    """
    timer = None
    while True:
        try:
            return await attempt()
        except KairosError as error:
            timer = timer or StallTimer(seconds)
            timer.update(done())
            if timer.is_over or not is_outage(error):
                raise
        await asyncio.sleep(timer.pause)
