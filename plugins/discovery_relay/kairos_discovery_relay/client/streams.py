"""The streams with other members: each has a connection of its own to the relay, and one to the transport here."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import socket
from collections.abc import Callable, Coroutine
from typing import Any

from kairos_core import ProtocolError
from kairos_discovery_relay.client.link import Link, Streams
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import CALL, Purpose

MAX_STREAMS = 64
"""Streams at a time, both ways together. Stops members from exhausting our sockets: each takes two."""

CHUNK = 1 << 16


class StreamDetours:
    """Takes the transport's connections to detours, and brings those of other members to the transport."""

    def __init__(self, find_link: Callable[[str], tuple[Link, bytes]], dropped: Callable[[str], None]) -> None:
        """`find_link` returns the relay and the number of the member at a host, or raises ProtocolError."""
        self._find_link, self._dropped = find_link, dropped
        self._tasks: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None

    async def listen(self, tcp: socket.socket) -> None:
        """Take connections on a socket."""
        self._server = await asyncio.start_server(self._accept, sock=tcp)

    async def close(self) -> None:
        """Stop listening and end all streams."""
        if self._server is not None:
            self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._begin(self._call(reader, writer), writer)

    def answer(self, link: Link, call: bytes, home: tuple[str, int], host: str) -> None:
        """Accept a stream of the member that `host` stands for, and bring it to the transport at `home`."""
        self._begin(self._answer(link, call, home, host), None)

    def _begin(self, work: Coroutine[Any, Any, None], writer: asyncio.StreamWriter | None) -> None:
        if len(self._tasks) >= MAX_STREAMS:
            self._dropped(RelayDrop.BUSY)
            work.close()
            if writer is not None:
                writer.transport.abort()
            return
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _call(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with _ending(writer), self._counting():
            link, member = self._find_link(writer.get_extra_info("sockname")[0])
            there = await link.connect(Purpose.CALL, member, secrets.token_bytes(CALL))
            await _join((reader, writer), there)

    async def _answer(self, link: Link, call: bytes, home: tuple[str, int], host: str) -> None:
        with self._counting():
            there = await link.connect(Purpose.ANSWER, call=call)
            with _ending(there[1]):
                here = await asyncio.open_connection(*home, local_addr=(host, 0))
                await _join(here, there)

    @contextlib.contextmanager
    def _counting(self) -> Any:
        """Let a stream end by any fault of the network; those of the relay protocol are counted."""
        try:
            yield
        except ProtocolError as error:
            self._dropped(error.drop)
        except OSError:  # the transport, which waits for the other end, notices it
            pass


async def _join(one: Streams, other: Streams) -> None:
    """Copy between two connections until both directions have ended. Raises OSError."""
    with _ending(one[1]), _ending(other[1]):
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(_copy(one[0], other[1]))
                tasks.create_task(_copy(other[0], one[1]))
        except* OSError as errors:
            raise OSError("a stream broke") from errors


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(CHUNK):
        writer.write(data)
        await writer.drain()
    if writer.can_write_eof():
        writer.write_eof()
    else:  # TLS ends both directions at once, and so do the streams that we carry
        writer.close()


@contextlib.contextmanager
def _ending(writer: asyncio.StreamWriter) -> Any:
    """Close a connection in the end: at once after an error, else when all is sent."""
    try:
        yield
    except BaseException:
        writer.transport.abort()
        raise
    writer.close()
