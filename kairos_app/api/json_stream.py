"""Streams large JSON responses in chunks: the next chunk is formatted only when the client has read the last one.

Otherwise a few dozen unread requests for the whole ledger would fill the memory, and formatting the responses would
keep the event loop from answering peers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import groupby
from typing import Any

from starlette.types import Receive, Scope, Send

from kairos_app.api.json_codec import format_json
from kairos_app.api.sse import wait_for_disconnect

__all__ = ["JsonStream", "json_table", "json_tables"]

CHUNK_SIZE = 64 * 1024
"""Characters in a chunk, formatted in about a millisecond. A higher value delays other requests and peers."""

Row = tuple[str, str, Any]
"""Bucket, key and value."""

_HEADERS = [(b"content-type", b"application/json")]


class JsonStream:
    """An ASGI response of JSON text that is formatted while the client reads it."""

    def __init__(self, parts: Iterable[str]) -> None:
        self._parts = parts

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response. `Connection` disconnects a client that stops reading."""
        left = asyncio.create_task(wait_for_disconnect(receive))
        try:
            await send({"type": "http.response.start", "status": 200, "headers": _HEADERS})
            for piece in _pieces(self._parts) if scope["method"] != "HEAD" else ():
                await send({"type": "http.response.body", "body": piece, "more_body": True})
                await asyncio.sleep(0)  # `send` does not yield to the event loop while the client keeps up
                if left.done():
                    return
            await send({"type": "http.response.body", "body": b"", "more_body": False})
        finally:
            left.cancel()
            with suppress(asyncio.CancelledError):
                await left


def json_tables(rows: Iterable[Row], write: Callable[[Any], str] = format_json) -> Iterator[str]:
    """Yield the JSON text of `{bucket: {key: value}}`. The rows of each bucket must be consecutive."""
    yield "{"
    for number, (bucket, group) in enumerate(groupby(rows, key=lambda row: row[0])):
        comma = "," if number else ""
        yield f"{comma}{format_json(bucket)}:"
        yield from json_table(group, write)
    yield "}"


def json_table(rows: Iterable[Row], write: Callable[[Any], str] = format_json) -> Iterator[str]:
    """Yield the JSON text of `{key: value}`."""
    yield "{"
    for number, (_, key, value) in enumerate(rows):
        comma = "," if number else ""
        yield f"{comma}{format_json(key)}:{write(value)}"
    yield "}"


def _pieces(parts: Iterable[str]) -> Iterator[bytes]:
    waiting: list[str] = []
    size = 0
    for part in parts:
        waiting.append(part)
        size += len(part)
        if size >= CHUNK_SIZE:
            yield "".join(waiting).encode()
            waiting = []
            size = 0
    yield "".join(waiting).encode()
