"""Requests between peers. A stream carries one request and its answer, each a JSON object; a file may follow.

{"request": NAME, …}    the caller
{…} or {"error": TEXT}  the peer

After a request with {"keep_open": true}, the caller may send another one. An error with {"outage": true} means that
the peer could not reach a machine that it needs for the request.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any

from kairos_core import Drop, JobHost, KairosError, PeerId, ProtocolError, Stream, TransportError
from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.text import clean

__all__ = ["Message", "ServiceClient", "answer", "number"]

type Message = Mapping[str, Any]

TIMEOUT = 30.0
"""Seconds that a peer may take to send or accept one message. A higher value lets a slow peer delay us longer."""

MAX_JSON = 1 << 18
"""Bytes of a JSON message. Send anything larger as a file."""


async def send(stream: Stream, data: bytes | Message) -> None:
    """Send bytes or a JSON object. Raises TransportError."""
    try:
        async with asyncio.timeout(TIMEOUT):
            await stream.send(data if isinstance(data, bytes) else json.dumps(data).encode())
    except TimeoutError:
        raise TransportError(f"the peer accepted no data for {TIMEOUT:.0f} s") from None


async def receive_bytes(stream: Stream, timeout: float | None = None) -> bytes:
    """Receive one message. Raises TransportError or ProtocolError."""
    try:
        async with asyncio.timeout(timeout or TIMEOUT):
            return await stream.receive()
    except TimeoutError:
        raise TransportError(f"the peer sent nothing for {timeout or TIMEOUT:.0f} s") from None


async def receive(stream: Stream, timeout: float | None = None) -> Message:
    """Receive a JSON object. Raises TransportError or ProtocolError."""
    data = await receive_bytes(stream, timeout)
    with suppress(ValueError, RecursionError):
        if len(data) <= MAX_JSON and isinstance(message := json.loads(data), dict):
            return message
    raise ProtocolError(Drop.MALFORMED, "message")


def number(message: Message, name: str) -> int:
    """Return a non-negative integer field of a peer's message. Raises ProtocolError for any other value."""
    value = message.get(name)
    if type(value) is not int or not 0 <= value < 1 << 53:
        raise ProtocolError(Drop.MALFORMED, name)
    return value


class ServiceClient:
    """Sends requests to the peer service named `service` on other members."""

    def __init__(self, host: JobHost, service: str) -> None:
        self.host = host
        self.service = service
        self._keepers = 0
        self._idle: list[tuple[Stream, float]] = []  # with the time of the last answer

    @asynccontextmanager
    async def keep_open(self) -> AsyncIterator[None]:
        """Reuse streams within this block, since each new one costs a handshake. Read each answer to its end."""
        self._keepers += 1
        try:
            yield
        finally:
            self._keepers -= 1
            while self._idle and not self._keepers:
                await self._idle.pop()[0].close()

    @asynccontextmanager
    async def exchange(
        self, peer: PeerId, request: Message, timeout: float | None = None
    ) -> AsyncIterator[tuple[Message, Stream]]:
        """Send a request, and provide the answer with the open stream. Raises KairosError, also for a refusal."""
        stream = await self._stream_to(peer)
        keeps = self._keepers > 0
        try:
            await send(stream, {**request, "keep_open": True} if keeps else request)
            reply = await receive(stream, timeout)
            if "error" in reply:
                reason = clean(reply["error"], 500)
                if reply.get("outage") is True:
                    raise OutageError(reason)
                raise OperationError(reason)
            yield reply, stream
        except BaseException:
            keeps = False
            raise
        finally:
            if keeps and self._keepers:
                self._idle.append((stream, time.monotonic()))
            else:
                await stream.close()

    async def ask(self, peer: PeerId, request: Message, timeout: float | None = None) -> Message:
        """Send a request, and return the answer. Raises KairosError."""
        async with self.exchange(peer, request, timeout) as (reply, _):
            return reply

    async def _stream_to(self, peer: PeerId) -> Stream:
        while idle := next((each for each in self._idle if each[0].peer == peer), None):
            self._idle.remove(idle)
            if time.monotonic() - idle[1] < TIMEOUT / 2:  # the peer closes it after TIMEOUT
                return idle[0]
            await idle[0].close()
        return await self.host.open_stream(peer, self.service)


async def answer(stream: Stream, handle: Callable[[Message], Awaitable[Message | None]]) -> None:
    """Answer the requests on an incoming stream. `handle` returns None if it has sent the answer itself."""
    request = await receive(stream)
    while True:
        try:
            reply = await handle(request)
        except ProtocolError:
            raise
        except OutageError as error:
            reply = {"error": str(error), "outage": True}
        except KairosError as error:
            reply = {"error": str(error)}
        if reply is not None:
            await send(stream, reply)
        try:
            if request.get("keep_open") is not True:
                await receive_bytes(stream)  # the caller closes first, so that no data is lost on the way
                return
            request = await receive(stream)
        except TransportError:
            return
