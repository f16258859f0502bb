"""The handshake of a new connection: the relay sends a challenge, and the client must send its hello in time."""

from __future__ import annotations

import asyncio
import secrets

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import HELLO_SIZE, MAGIC, NONCE, decode_hello
from kairos_discovery_relay.server.connection import drop_of
from kairos_discovery_relay.server.limits import host_of
from kairos_discovery_relay.server.state import RelayState


class Handshake(asyncio.BufferedProtocol):
    """Reads a client's first (hello) message. Later bytes are left for the handler that takes over the connection."""

    transport: asyncio.Transport
    _host: str
    _timer: asyncio.TimerHandle

    def __init__(self, relay: RelayState) -> None:
        self._relay = relay
        self._nonce = secrets.token_bytes(NONCE)
        self._hello = bytearray(HELLO_SIZE)
        self._size = 0
        self._is_counted = self._is_refused = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection and send the challenge, after the TLS handshake if TLS is enabled."""
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        relay = self._relay
        relay.connections.add(self)
        try:
            peer = transport.get_extra_info("peername")
            self._host = host_of(peer[0] if peer else "::")  # None if the client has already disconnected
            relay.hosts.arrive(self._host)
        except ProtocolError as error:
            self._refuse(drop_of(error))
            return
        self._is_counted = True
        self._timer = relay.loop.call_later(relay.limits.hello, self._refuse, RelayDrop.LATE)
        if relay.tls is None:
            self._challenge()
        else:
            transport.pause_reading()  # the next bytes belong to the TLS handshake
            relay.start(self._secure())

    async def _secure(self) -> None:
        """Run the TLS handshake of a new connection.

        This is not left to asyncio's server, because the connection must first be counted against the limits.
        """
        relay = self._relay
        assert relay.tls is not None
        try:
            transport = await relay.loop.start_tls(
                self.transport, self, relay.tls, server_side=True, ssl_handshake_timeout=relay.limits.hello
            )
        except OSError, asyncio.CancelledError:  # ssl.SSLError is an OSError
            self._refuse(RelayDrop.MALFORMED)
            self.connection_lost(None)
            return
        if transport is None:
            self.connection_lost(None)
            return
        self.transport = transport
        self._challenge()

    def _challenge(self) -> None:
        self.transport.write(MAGIC + self._nonce)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the free part of the buffer that receives the client's hello message."""
        return memoryview(self._hello)[self._size :]

    def buffer_updated(self, nbytes: int) -> None:
        """Verify the hello message once it is complete, and pass the connection to its next protocol handler."""
        self._size += nbytes
        if self._size < HELLO_SIZE:
            return
        self._timer.cancel()
        try:
            hello = decode_hello(bytes(self._hello), self._nonce)
            self._relay.admit(hello, self.transport, self._host)
        except ProtocolError as error:
            self._refuse(drop_of(error))
            return
        self._relay.hosts.greet(self._host)
        self._is_counted = False
        self._relay.connections.discard(self)

    def _refuse(self, drop: RelayDrop) -> None:
        if not self._is_refused:
            self._is_refused = True
            self._relay.drops[drop] += 1
        self.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        """Clean up after a client that disconnected before it sent its hello message."""
        self._relay.connections.discard(self)
        if self._is_counted:
            self._is_counted = False
            self._timer.cancel()
            self._relay.hosts.greet(self._host)
            self._relay.hosts.leave(self._host)
