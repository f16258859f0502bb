"""Limits the number of concurrent long answers: whole ledgers, and event streams."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from starlette.types import ASGIApp

from kairos_core.api.connection import MAX_CONNECTIONS
from kairos_core.api.json_stream import JsonStream
from kairos_core.api.route import Refusal
from kairos_core.api.sse import EventStream

LARGE_ANSWERS = 4
"""Streamed JSON answers at a time over TCP, and as many on the unix socket, so that root always gets one. Each costs
memory and a share of the processor."""

WAIT = 10.0
"""Seconds that a request waits for a free slot. Raising it refuses fewer requests and keeps more waiting."""

STREAMS = MAX_CONNECTIONS // 2
"""Event streams at a time over TCP (the attack: streams that nobody reads, in which nothing happens, take all
connections). Raising it leaves fewer for other requests."""


class ConcurrencyLimit:
    """Slots for long answers; other answers need none."""

    def __init__(self) -> None:
        self._large = {is_local: asyncio.Semaphore(LARGE_ANSWERS) for is_local in (False, True)}
        self._streams = 0

    @asynccontextmanager
    async def slot(self, answer: ASGIApp, *, is_local: bool) -> AsyncIterator[None]:
        """Wait for a slot for an answer, and hold it while the context lasts. Raises Refusal (503)."""
        if isinstance(answer, JsonStream):
            async with _held(self._large[is_local]):
                yield
        elif isinstance(answer, EventStream) and not is_local:
            if self._streams >= STREAMS:
                raise _busy(f"{STREAMS} others watch the events already", "use the unix socket, or end one of them")
            self._streams += 1
            try:
                yield
            finally:
                self._streams -= 1
        else:
            yield


@asynccontextmanager
async def _held(free: asyncio.Semaphore) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(WAIT):
            await free.acquire()
    except TimeoutError:
        raise _busy("others are reading large answers, and take their time", "try again in some seconds") from None
    try:
        yield
    finally:
        free.release()


def _busy(message: str, advice: str) -> Refusal:
    return Refusal(503, "busy", message, advice)
