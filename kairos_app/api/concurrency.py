"""Limits how many long API responses (full ledger dumps and event streams) are sent at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from starlette.types import ASGIApp

from kairos_app.api.connection import MAX_CONNECTIONS
from kairos_app.api.json_stream import JsonStream
from kairos_app.api.route import Refusal
from kairos_app.api.sse import EventStream

LARGE_ANSWERS = 4
"""Concurrent streamed JSON responses over TCP. The unix socket has as many again, so TCP clients cannot lock root out.
"""

WAIT = 10.0
"""Seconds that a request waits for a free slot. A higher value refuses fewer requests and keeps more waiting."""

STREAMS = MAX_CONNECTIONS // 2
"""Concurrent event streams over TCP. Prevents idle streams from using all connections."""


class ConcurrencyLimit:
    """Limits how many long responses the API sends at the same time. Short responses are not limited."""

    def __init__(self) -> None:
        self._large = {is_local: asyncio.Semaphore(LARGE_ANSWERS) for is_local in (False, True)}
        self._streams = 0

    @asynccontextmanager
    async def slot(self, answer: ASGIApp, *, is_local: bool) -> AsyncIterator[None]:
        """Wait until another long response is allowed, and count it until the context exits. Raises Refusal (503)."""
        if isinstance(answer, JsonStream):
            async with _held(self._large[is_local]):
                yield
        elif isinstance(answer, EventStream) and not is_local:
            if self._streams >= STREAMS:
                advice = "use the unix socket, or close one of them"
                raise Refusal(503, "busy", f"{STREAMS} event streams are already open", advice)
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
        raise Refusal(503, "busy", "too many large responses are in progress", "try again in a few seconds") from None
    try:
        yield
    finally:
        free.release()
