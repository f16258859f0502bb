"""HTTP/1.1 connections to Kubernetes' programs, and the pool in which an agent keeps them between requests.

A TLS handshake has ten times the bytes of a health check, and takes most of its CPU time. Source: RFC 9112.
"""

from __future__ import annotations

import asyncio
import math
import socket
import ssl
import time
from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from typing import Any, NamedTuple, Protocol

from kairos_core.model import Address

MAX_IDLE = 80.0
"""Seconds for which an unused connection is kept. The API server closes it after 90."""

MAX_AGE = 3600.0
"""Seconds after which a connection is replaced, because only a handshake sees a replaced certificate."""

ACK_TIMEOUT = 1.5
"""Seconds in which the server's kernel must acknowledge a request on a kept connection. A slow server still does."""

KEEPALIVE_PROBES = 3
"""Unanswered TCP keepalive probes after which a watch's connection counts as dead."""

_BLOCK = 1 << 16
_WITHOUT_BODY = (204, 304)


class Server(NamedTuple):
    """A server, with the TLS settings and so the client certificate. Renewed credentials are another `Server`."""

    address: Address
    context: ssl.SSLContext | None


class Connection:
    """Sends one request at a time, and reads the response. Its methods raise OSError, and the caller sets timeouts."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._opened_at = time.monotonic()
        self._unix_expiry = _expiry(writer.get_extra_info("peercert"))
        self._left: int | None = None  # bytes of the body or the chunk; None if the body ends with the connection
        self._has_more_chunks = False
        self._is_persistent = False

    @classmethod
    async def open(cls, server: Server) -> Connection:
        """Connect to a server."""
        return cls(*await asyncio.open_connection(server.address.host, server.address.port, ssl=server.context))

    @property
    def is_reusable(self) -> bool:
        """True if the response was read to its end, and the connection may take another request."""
        is_open = not self._writer.is_closing() and not self._reader.at_eof()
        is_read = self._left == 0 and not self._has_more_chunks
        is_current = time.monotonic() < self._opened_at + MAX_AGE and time.time() < self._unix_expiry
        return is_open and is_read and self._is_persistent and is_current

    async def send(self, request: bytes) -> int:
        """Send a request, and return the status code of the response."""
        self._is_persistent = False
        self._writer.write(request)
        try:
            return self._parse_head((await self._reader.readuntil(b"\r\n\r\n")).decode("latin-1").lower())
        except (EOFError, ValueError, asyncio.LimitOverrunError):
            raise OSError("the answer is not HTTP") from None

    async def send_again(self, request: bytes) -> int:
        """Like `send`, but fail after `ACK_TIMEOUT` if the connection has died silently since its last use."""
        self._set_option(socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", int(ACK_TIMEOUT * 1000))
        status = await self.send(request)
        self._set_option(socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", 0)
        return status

    def probe_after(self, seconds: int) -> None:
        """Have the kernel check the connection whenever it has been silent for some seconds; 0 turns that off."""
        self._set_option(socket.SOL_SOCKET, "SO_KEEPALIVE", int(seconds > 0))
        if seconds:
            self._set_option(socket.IPPROTO_TCP, "TCP_KEEPIDLE", seconds)
            self._set_option(socket.IPPROTO_TCP, "TCP_KEEPINTVL", max(1, seconds // 8))
            self._set_option(socket.IPPROTO_TCP, "TCP_KEEPCNT", KEEPALIVE_PROBES)

    async def read(self) -> bytes:
        """Return the next part of the response's body, or b"" at its end."""
        if self._left is None:
            return await self._reader.read(_BLOCK)
        if self._left == 0 and self._has_more_chunks:
            self._left = await self._begin_chunk()
        if self._left == 0:
            return b""
        part = await self._reader.read(min(self._left, _BLOCK))
        if not part:
            raise OSError("the connection was closed before the end of the answer")
        self._left -= len(part)
        return part

    async def lines(self, limit: int) -> AsyncIterator[bytearray]:
        """Yield the complete lines of the body. Raises ValueError if one has more than `limit` bytes."""
        line = bytearray()
        while part := await self.read():
            for position, piece in enumerate(part.split(b"\n")):
                if position > 0:
                    yield line
                    line = bytearray()
                line += piece
                if len(line) > limit:
                    raise ValueError(f"a line of the answer is larger than {limit >> 20} MiB")

    def close(self) -> None:
        """Close the connection at once. HTTP needs no TLS shutdown."""
        self._is_persistent = False
        self._writer.transport.abort()

    def _parse_head(self, head: str) -> int:
        first, *lines = head.split("\r\n")
        version, code, *_ = first.split()
        status = int(code)
        fields = {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
        self._has_more_chunks = fields.get("transfer-encoding") == "chunked"
        if self._has_more_chunks or status in _WITHOUT_BODY:
            self._left = 0
        elif "content-length" in fields:
            self._left = _size(fields["content-length"], 10)
        else:
            self._left = None
        # After a server's error, a load balancer may give a new connection to a better server.
        self._is_persistent = version == "http/1.1" and "close" not in fields.get("connection", "") and status < 500
        return status

    async def _begin_chunk(self) -> int:
        try:
            line = (await self._reader.readuntil(b"\r\n")).strip()
            line = line or await self._reader.readuntil(b"\r\n")  # an empty line ends the previous chunk
            size = _size(line.partition(b";")[0].decode(), 16)
            if size == 0:
                has_trailer = await self._reader.readuntil(b"\r\n") != b"\r\n"
                self._is_persistent = self._is_persistent and not has_trailer
                self._has_more_chunks = False
        except EOFError:
            raise OSError("the connection was closed before the end of the answer") from None
        except (ValueError, asyncio.LimitOverrunError):
            raise OSError("the answer is not HTTP") from None
        return size

    def _set_option(self, level: int, name: str, value: int) -> None:
        with suppress(AttributeError, OSError):  # the system lacks the option, or the connection has just ended
            self._writer.get_extra_info("socket").setsockopt(level, getattr(socket, name), value)


def _expiry(certificate: dict[str, Any] | None) -> float:
    """Return the Unix time at which a server's certificate expires. Without TLS, there is no certificate."""
    return ssl.cert_time_to_seconds(certificate["notAfter"]) if certificate else math.inf


def _size(text: str, base: int) -> int:
    size = int(text, base)
    if size < 0:
        raise ValueError("a size is negative")
    return size


class BackgroundWatch(Protocol):
    """A watch that has no owner but the pool."""

    address: Address
    task: asyncio.Task[None]


class Pool:
    """The unused connections of one event loop, and the watches that stand in for its polls."""

    def __init__(self, *, is_metered: bool) -> None:
        self.is_metered = is_metered
        self.loop: asyncio.AbstractEventLoop | None = asyncio.get_running_loop()
        self.watches: dict[Hashable, BackgroundWatch] = {}
        self._idle: dict[Connection, tuple[Server, asyncio.TimerHandle]] = {}

    def take(self, server: Server) -> Connection | None:
        """Return the connection that was used last, so that the others expire; None if there is none."""
        for connection, (other, timer) in reversed(self._idle.items()):
            if other == server and connection.is_reusable:
                timer.cancel()
                del self._idle[connection]
                return connection
        return None

    def give_back(self, server: Server, connection: Connection) -> None:
        """Keep a connection for the next request, or close it."""
        if self.loop is not None and connection.is_reusable:
            self._idle[connection] = (server, self.loop.call_later(MAX_IDLE, self._discard, connection))
        else:
            connection.close()

    def close_idle(self, address: Address | None) -> None:
        """Close the unused connections to an address; with None, to all."""
        for connection, (server, _) in list(self._idle.items()):
            if address in (None, server.address):
                self._discard(connection)

    def reconnect(self, address: Address | None) -> list[asyncio.Task[Any]]:
        """Close the unused connections and the watches of an address; with None, of all. Return the cancelled tasks."""
        self.close_idle(address)
        keys = [key for key, watch in self.watches.items() if address in (None, watch.address)]
        tasks = [self.watches.pop(key).task for key in keys]
        for task in tasks:
            task.cancel()
        return tasks

    def _discard(self, connection: Connection) -> None:
        _, timer = self._idle.pop(connection)
        timer.cancel()
        connection.close()


_pool: ContextVar[Pool | None] = ContextVar("pool", default=None)


def current_pool() -> Pool | None:
    """Return the pool of the running task; None outside of `keep_connections`."""
    pool = _pool.get()
    # A thread inherits the variable, and may run an event loop of its own.
    return pool if pool is not None and pool.loop is asyncio.get_running_loop() else None


@asynccontextmanager
async def keep_connections(*, is_metered: bool = False) -> AsyncIterator[None]:
    """Let this task, and the tasks that it starts, share connections. Elsewhere, each request has its own.

    `is_metered` tells the users of the pool to save traffic, even if they then notice a failure later.
    """
    pool = Pool(is_metered=is_metered)
    outer = _pool.get()
    _pool.set(pool)
    try:
        yield
    finally:
        _pool.set(outer)
        pool.loop = None
        await asyncio.gather(*pool.reconnect(None), return_exceptions=True)


def reconnect(address: Address) -> None:
    """Make the next polls of an address use new connections. Call this when it fails, or leads to another server."""
    if pool := current_pool():
        pool.reconnect(address)
