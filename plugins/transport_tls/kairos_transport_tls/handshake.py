"""A connection from its socket to the end of its TLS handshake.

The plain connection is made first and TLS put on it then, though asyncio can do both in one call: that call,
when cancelled in its first turn of the event loop, forgets the socket (its TLS layer ignores a close before
it has begun).
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import TypeAlias

CLOSE_TIME = 2.0
"""Seconds for what was sent last to leave when a stream closes. More waits longer for a stuck peer."""

READ = 1 << 16
"""Bytes taken from a connection at once. Twice as many wait in memory before a peer is slowed down."""

DEAD_AFTER = 20.0
"""Seconds of silence of the peer's machine until a stream breaks. Less breaks it in shorter outages."""

_HANDSHAKE_TIME = 60.0
"""Never reached: each caller of `open_lane` has a shorter deadline, and reports its end itself."""


class Lane(asyncio.StreamReaderProtocol):
    """asyncio's reader and writer of one connection, which tells when the connection is lost."""

    writer: asyncio.StreamWriter

    def __init__(self) -> None:
        self.reader = asyncio.StreamReader(limit=READ)
        super().__init__(self.reader)
        self.is_lost = False
        self.is_over_datagrams = False
        """Whether the bytes go through the transport's own UDP socket, and not by TCP."""
        self.when_lost: Callable[[], object] = lambda: None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        super().connection_made(transport)
        self.writer = asyncio.StreamWriter(transport, self, self.reader, asyncio.get_running_loop())

    def eof_received(self) -> bool:
        super().eof_received()
        return False  # TLS has no half-open connections, and it may end before connection_made has told us of it

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.is_lost = True
        self.when_lost()

    def abort(self) -> None:
        """End the connection at once; what was not sent yet is lost."""
        self.writer.transport.abort()


Connection: TypeAlias = socket.socket | asyncio.Transport
"""The byte stream that carries TLS: the connected socket of TCP, or a pipe."""


class _Hold(asyncio.Protocol):
    """Leaves the first bytes in the kernel until TLS takes over."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        transport.pause_reading()


async def open_lane(connection: Connection, context: ssl.SSLContext, server_name: str | None) -> Lane:
    """Shake hands on a connection: as the client of `server_name`, or with None as the server.

    The connection is closed if that fails. Raises OSError (of which ssl.SSLError is a kind).
    """
    loop = asyncio.get_running_loop()
    plain = await _attach(connection) if isinstance(connection, socket.socket) else connection
    lane = Lane()
    lane.is_over_datagrams = plain is connection
    try:
        secured = await loop.start_tls(
            plain,
            lane,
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
        raise ConnectionAbortedError("it left when the handshake was done")
    lane.connection_made(secured)
    return lane


async def _attach(connection: socket.socket) -> asyncio.Transport:
    _tune(connection)
    plain, _ = await asyncio.get_running_loop().create_connection(_Hold, sock=connection)
    return plain


def _tune(connection: socket.socket) -> None:
    # A handshake and a short message must not wait 40 ms for the acknowledgement of the one before.
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # A machine that loses power says no goodbye. Unanswered data and unanswered probes both end the stream.
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, int(DEAD_AFTER / 2))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, int(DEAD_AFTER / 4))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 2)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(DEAD_AFTER * 1000))
