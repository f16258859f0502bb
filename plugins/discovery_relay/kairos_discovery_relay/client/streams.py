"""Relayed TCP streams. Each stream copies bytes between a connection to the relay and a local gossip connection."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import socket
from collections.abc import Callable, Coroutine
from typing import Any

from kairos_core import ProtocolError
from kairos_discovery_relay.client.link import RelayLink, Streams
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import CALL, Purpose
from kairos_sdk.system.tcp_pacing import TcpPacer

MAX_STREAMS = 64
"""Concurrent streams, inbound and outbound together. Each needs two sockets, so this bounds file descriptors."""

CHUNK = 1 << 16


class StreamForwarder:
    """Forwards TCP connections in both directions between the local gossip transport and relayed peers."""

    def __init__(self, find_link: Callable[[str], tuple[RelayLink, bytes]], dropped: Callable[[str], None]) -> None:
        """Create the forwarder. The callback `find_link` maps a loopback address to (relay, peer), or raises."""
        self._find_link = find_link
        self._dropped = dropped
        self._tasks: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None

    async def listen(self, tcp: socket.socket) -> None:
        """Accept local TCP connections on a socket, and forward them to peers through a relay."""
        self._server = await asyncio.start_server(self._accept, sock=tcp)

    async def close(self) -> None:
        """Stop listening and close all streams."""
        if self._server is not None:
            self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._begin(self._call(reader, writer), writer)

    def answer(self, link: RelayLink, call: bytes, home: tuple[str, int], host: str) -> None:
        """Accept a peer's relayed stream, and connect the stream to the local service at `home`.

        `host` is the source IP address of the local connection.
        """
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
        with _closing(writer), self._suppress_errors():
            link, member = self._find_link(writer.get_extra_info("sockname")[0])
            there = await link.connect(Purpose.CALL, member, secrets.token_bytes(CALL))
            await _join((reader, writer), there)

    async def _answer(self, link: RelayLink, call: bytes, home: tuple[str, int], host: str) -> None:
        with self._suppress_errors():
            there = await link.connect(Purpose.ANSWER, call=call)
            with _closing(there[1]):
                here = await asyncio.open_connection(*home, local_addr=(host, 0))
                await _join(here, there)

    @contextlib.contextmanager
    def _suppress_errors(self) -> Any:
        """Suppress network errors in a relayed stream, and add relay protocol errors to the drop counters."""
        try:
            yield
        except ProtocolError as error:
            self._dropped(error.drop)
        except OSError:  # the transport sees the closed connection
            pass


async def _join(one: Streams, other: Streams) -> None:
    """Copy bytes between two connections until both directions have ended. Raises OSError."""
    with _closing(one[1]), _closing(other[1]):
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(_copy(one[0], other[1]))
                tasks.create_task(_copy(other[0], one[1]))
        except* OSError as errors:
            raise OSError("a relayed stream failed") from errors


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    pacer = TcpPacer(writer.get_extra_info("socket"))
    while data := await reader.read(CHUNK):
        writer.write(data)
        pacer.sent(len(data))
        await writer.drain()
    if writer.can_write_eof():
        writer.write_eof()
    else:  # TLS has no half-close, and our streams do not need it
        writer.close()


@contextlib.contextmanager
def _closing(writer: asyncio.StreamWriter) -> Any:
    """Close a connection when the context exits: abort it after an error, otherwise flush it first."""
    try:
        yield
    except BaseException:
        writer.transport.abort()
        raise
    writer.close()
