"""Sends server-sent events, such as the changes of the ledger (WHATWG HTML, section 9.2)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from starlette.types import Receive, Scope, Send

from kairos_app.api.json_codec import format_json

__all__ = ["EventStream", "encode_event"]

Change = tuple[str, str, Any]

KEEPALIVE = 15.0
"""Seconds without an event after which a keepalive comment is sent. A higher value detects dead connections later."""

_HEADERS = [(b"content-type", b"text/event-stream; charset=utf-8")]


class EventStream:
    """An ASGI response that sends events until the client disconnects or is too slow, or the server stops.

    The stream contains every change made after the response headers were sent.
    """

    def __init__(self, events: AsyncIterator[bytes], stopping: asyncio.Event) -> None:
        self._events = events
        self._stopping = stopping

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the events to the client as an HTTP response."""
        tasks: list[asyncio.Task[Any]] = [
            asyncio.create_task(wait_for_disconnect(receive)),
            asyncio.create_task(self._stopping.wait()),
        ]
        try:
            # Subscribe before sending the headers: a generator only starts at its first `anext`.
            tasks.append(asyncio.create_task(self._next()))
            await asyncio.sleep(0)
            await send({"type": "http.response.start", "status": 200, "headers": _HEADERS})
            if scope["method"] != "HEAD":
                await self._send_all(tasks, send)
            await _send(send, b"", more=False)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await _close(self._events)

    async def _send_all(self, tasks: list[asyncio.Task[Any]], send: Send) -> None:
        await _send(send, b": changes from now on\n\n")
        while True:
            done, _ = await asyncio.wait(tasks, timeout=KEEPALIVE, return_when=asyncio.FIRST_COMPLETED)
            if tasks[0] in done or tasks[1] in done:
                return
            if not done:
                await _send(send, b": still here\n\n")
                continue
            event = tasks[2].result()
            if event is None:
                return
            tasks[2] = asyncio.create_task(self._next())
            await _send(send, event)

    async def _next(self) -> bytes | None:
        return await anext(self._events, None)


async def ledger_events(changes: AsyncIterator[Change], only: str | None) -> AsyncIterator[bytes]:
    """Yield an event for each change of the ledger, or of one bucket."""
    try:
        async for bucket, key, value in changes:
            if only in (None, bucket):
                yield encode_event("change", {"bucket": bucket, "key": key, "value": value})
    finally:
        await _close(changes)


def encode_event(name: str, document: Any) -> bytes:
    """Encode a JSON document as one server-sent event. The JSON has no line breaks, so it cannot inject an event."""
    return f"event: {name}\ndata: {format_json(document)}\n\n".encode()


async def _send(send: Send, body: bytes, more: bool = True) -> None:
    await send({"type": "http.response.body", "body": body, "more_body": more})


async def wait_for_disconnect(receive: Receive) -> None:
    """Return when the client has closed the connection."""
    while (await receive())["type"] != "http.disconnect":
        pass


async def _close(changes: AsyncIterator[object]) -> None:
    close = getattr(changes, "aclose", None)
    if close is not None:
        await close()
