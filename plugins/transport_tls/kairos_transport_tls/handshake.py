"""Runs the TLS handshake on a connected socket or a reliable UDP connection.

The plain transport is created first and then upgraded. asyncio can do both in one call, but that call leaks the socket
if it is cancelled in its first event loop iteration (its TLS layer ignores a close before it has started).
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import weakref
from collections.abc import Callable

from kairos_sdk.system.sockets import keep_alive, limit_unacknowledged

CLOSE_TIME = 2.0
"""Seconds to flush unsent data when a stream closes. Raising it waits longer for a stuck peer."""

READ = 1 << 16
"""Bytes read from a connection in one call. Twice as many are buffered before the peer is slowed down."""

DEAD_AFTER = 20.0
"""A stream fails after this many seconds without a response from the peer's machine. Less breaks it in shorter outages.
"""

_HANDSHAKE_TIME = 60.0
"""Never reached: every caller of `start_tls` has a shorter timeout and reports it."""


class TlsConnection(asyncio.StreamReaderProtocol):
    """The asyncio reader and writer of one TLS connection, with a callback for when it is lost."""

    writer: asyncio.StreamWriter

    def __init__(self) -> None:
        self.reader = asyncio.StreamReader(limit=READ)
        super().__init__(self.reader)
        self.is_lost = False
        self._lost = asyncio.Event()
        self.is_over_datagrams = False
        """Whether the connection uses reliable UDP instead of TCP."""
        self.when_lost: Callable[[], object] = lambda: None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        super().connection_made(transport)
        # In a reference cycle, a closed connection would keep its buffers (0.3 MB) until the next full collection.
        self.writer = asyncio.StreamWriter(transport, weakref.proxy(self), self.reader, asyncio.get_running_loop())

    def eof_received(self) -> bool:
        super().eof_received()
        return False  # TLS has no half-open connections, and EOF may arrive before connection_made

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.is_lost = True
        self._lost.set()
        self.when_lost()
        self.when_lost = lambda: None  # it refers to the stream, which is another cycle

    async def close(self, timeout: float) -> None:
        """Close the connection, and abort it after `timeout` seconds. Several tasks may call this method."""
        if not self.writer.is_closing():  # after a second close, asyncio's TLS transport can no longer be aborted
            self.writer.close()
        try:
            async with asyncio.timeout(timeout):
                await self._lost.wait()  # a timeout in `wait_closed` would cancel the other callers too
        except TimeoutError:
            self.abort()

    def abort(self) -> None:
        """Close the connection immediately, discarding unsent data."""
        self.writer.transport.abort()


type Connection = socket.socket | asyncio.Transport
"""The byte stream under TLS: a connected TCP socket, a reliable UDP connection, or one end of `splice.local_pair`."""


class _Hold(asyncio.Protocol):
    """A placeholder protocol that pauses reading, so that received bytes stay in the kernel until TLS starts."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        transport.pause_reading()


async def start_tls(connection: Connection, context: ssl.SSLContext, server_name: str | None) -> TlsConnection:
    """Run the TLS handshake: as a client if `server_name` is given, otherwise as a server.

    Closes the connection on failure. Raises OSError, including ssl.SSLError.
    """
    loop = asyncio.get_running_loop()
    plain = await _attach(connection) if isinstance(connection, socket.socket) else connection
    tls = TlsConnection()
    tls.is_over_datagrams = plain is connection
    try:
        secured = await loop.start_tls(
            plain,
            tls,
            context,
            server_side=server_name is None,
            server_hostname=server_name,
            ssl_handshake_timeout=_HANDSHAKE_TIME,
            ssl_shutdown_timeout=CLOSE_TIME,
        )
    except BaseException:
        plain.abort()
        raise
    if secured is None:
        raise ConnectionAbortedError("the peer disconnected right after the TLS handshake")
    tls.connection_made(secured)
    return tls


async def _attach(connection: socket.socket) -> asyncio.Transport:
    _tune(connection)
    return await paused_transport(connection)


async def paused_transport(connection: socket.socket) -> asyncio.Transport:
    """Return a transport that owns a connected socket, and reads nothing yet."""
    plain, _ = await asyncio.get_running_loop().create_connection(_Hold, sock=connection)
    return plain


def _tune(connection: socket.socket) -> None:
    # Without TCP_NODELAY, a handshake or a short message would wait 40 ms for the previous acknowledgement.
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # A machine that loses power sends no FIN. Unacknowledged data and unanswered keepalives both close the stream.
    keep_alive(connection, idle=int(DEAD_AFTER / 2), interval=int(DEAD_AFTER / 4), count=2)
    limit_unacknowledged(connection, DEAD_AFTER)
