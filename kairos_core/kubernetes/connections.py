"""HTTP/1.1 connections to Kubernetes' programs, and the pool in which an agent keeps them between requests.

A TLS handshake has ten times the bytes of a health check, and takes most of its CPU time.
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

import h11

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


class Server(NamedTuple):
    """A server, with the TLS settings and so the client certificate. Renewed credentials are another `Server`."""

    address: Address
    context: ssl.SSLContext | None


class Request(NamedTuple):
    """A request. Its head has the length of its body."""

    head: h11.Request
    body: bytes


class Connection:
    """Sends one request at a time, and reads the response. Its methods raise OSError, and the caller sets timeouts."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._opened_at = time.monotonic()
        self._unix_expiry = _expiry(writer.get_extra_info("peercert"))
        self._http = h11.Connection(h11.CLIENT, max_incomplete_event_size=_BLOCK)
        self._status = 0

    @classmethod
    async def open(cls, server: Server) -> Connection:
        """Connect to a server."""
        return cls(*await asyncio.open_connection(server.address.host, server.address.port, ssl=server.context))

    @property
    def is_reusable(self) -> bool:
        """True if the response was read to its end, and the connection may take another request."""
        is_open = not self._writer.is_closing() and not self._reader.at_eof()
        unread, _ = self._http.trailing_data
        is_read = self._http.their_state is h11.DONE and not unread
        is_current = time.monotonic() < self._opened_at + MAX_AGE and time.time() < self._unix_expiry
        # After a server's error, a load balancer may give a new connection to a better server.
        return is_open and is_read and is_current and self._status < 500

    async def send(self, request: Request) -> int:
        """Send a request, and return the status code of the response."""
        events = (request.head, h11.Data(request.body), h11.EndOfMessage())
        self._writer.write(b"".join(self._http.send(event) for event in events))
        try:
            while not isinstance(response := await self._next_event(), h11.Response):
                pass  # an informational response, such as 100 Continue
        except h11.RemoteProtocolError:
            raise OSError("the answer is not HTTP") from None
        self._status = response.status_code
        return self._status

    async def send_again(self, request: Request) -> int:
        """Like `send`, but fail after `ACK_TIMEOUT` if the connection has died silently since its last use."""
        self._http.start_next_cycle()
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
        if self._http.their_state in (h11.DONE, h11.MUST_CLOSE):
            return b""
        try:
            event = await self._next_event()
        except h11.RemoteProtocolError:
            _, is_closed = self._http.trailing_data
            if is_closed:
                raise OSError("the connection was closed before the end of the answer") from None
            raise OSError("the answer is not HTTP") from None
        return bytes(event.data) if isinstance(event, h11.Data) else b""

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
        self._writer.transport.abort()

    async def _next_event(self) -> object:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            self._http.receive_data(await self._reader.read(_BLOCK))
        return event

    def _set_option(self, level: int, name: str, value: int) -> None:
        with suppress(AttributeError, OSError):  # the system lacks the option, or the connection has just ended
            self._writer.get_extra_info("socket").setsockopt(level, getattr(socket, name), value)


def _expiry(certificate: dict[str, Any] | None) -> float:
    """Return the Unix time at which a server's certificate expires. Without TLS, there is no certificate."""
    return ssl.cert_time_to_seconds(certificate["notAfter"]) if certificate else math.inf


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
