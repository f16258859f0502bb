"""Copies the bytes of a TLS connection to and from a *carrier*: a stream between a caller and the member that relays.

    caller                         relaying member                   target
    TLS - socket pair - splice ==== carrier ==== splice - reliable UDP - TLS

Nothing is read until the previous bytes have been written, so a slow reader slows down the sender at the other end.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable

from kairos_core import ProtocolError, Stream, TransportError
from kairos_sdk.system.tcp_pacing import TcpPacer
from kairos_transport_tls.handshake import DEAD_AFTER, READ, paused_transport

_ENDED = (OSError, TransportError, ProtocolError)


async def local_pair() -> tuple[asyncio.Transport, asyncio.Transport]:
    """Return the two ends of a connection within this process. Raises OSError."""
    one, other = socket.socketpair()
    first = None
    try:
        first = await paused_transport(one)
        return first, await paused_transport(other)
    except BaseException:
        (first or one).close()
        other.close()
        raise


async def splice(carrier: Stream, connection: asyncio.Transport) -> None:
    """Copy bytes in both directions until one side has ended and its last bytes are passed on. Then close both."""
    reader = asyncio.StreamReader(limit=READ)
    protocol = asyncio.StreamReaderProtocol(reader)
    connection.set_protocol(protocol)
    protocol.connection_made(connection)
    connection.resume_reading()
    writer = asyncio.StreamWriter(connection, protocol, reader, asyncio.get_running_loop())
    pacer = TcpPacer(connection.get_extra_info("socket"))

    async def write(data: bytes) -> None:
        writer.write(data)
        pacer.sent(len(data))
        await writer.drain()

    copies = [
        asyncio.create_task(_copy(carrier.receive, write)),
        asyncio.create_task(_copy(lambda: reader.read(READ), carrier.send)),
    ]
    try:
        done, pending = await asyncio.wait(copies, return_when=asyncio.FIRST_COMPLETED)
        if pending and not done.pop().result():  # the side that takes no more bytes may have sent some before
            await asyncio.wait(pending, timeout=DEAD_AFTER)
    finally:
        for copy in copies:
            copy.cancel()
        writer.close()
        await asyncio.gather(*copies, carrier.close(), return_exceptions=True)


async def _copy(read: Callable[[], Awaitable[bytes]], write: Callable[[bytes], Awaitable[None]]) -> bool:
    """Copy bytes. Return True when the source has ended, or False when the destination has."""
    while True:
        try:
            data = await read()
        except _ENDED:
            return True
        if not data:
            return True
        try:
            await write(data)
        except _ENDED:
            return False
