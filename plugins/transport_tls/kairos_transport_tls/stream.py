"""Sends and receives whole messages over one TLS connection, after both sides have exchanged a greeting message.

In TLS 1.3 the client finishes its handshake before the server has verified its certificate, so a rejection shows only
at the first read. Therefore both sides send a greeting: the client immediately, the server once it has accepted the
stream. A greeting is one frame that starts with `kairos/1`. The word `relayed` follows if another member relays the
stream; other words are reserved for later versions.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Callable

from kairos_core import MAX_MESSAGE, Address, Drop, PeerId, ProtocolError, Stream, TransportError
from kairos_sdk.system.tcp_pacing import TcpPacer
from kairos_transport_tls.authority import peer_of
from kairos_transport_tls.contexts import ALPN
from kairos_transport_tls.frames import FrameDecoder, encode_frame
from kairos_transport_tls.handshake import CLOSE_TIME, TlsConnection

GREETING = b"kairos/1"
_RELAYED = b"relayed"
MAX_GREETING = 256
"""Maximum bytes of a greeting, and so the largest message that is buffered for a peer before its greeting."""


class TlsStream(Stream):
    """A message stream to one peer over TLS. Only one task may receive from it, but any number of tasks may send."""

    def __init__(self, lane: TlsConnection, address: Address) -> None:
        """Wrap an established TLS connection. Raises ProtocolError for a wrong certificate or ALPN protocol."""
        self.address = address
        self.takes_datagrams = lane.is_over_datagrams
        self._tls = lane
        self._reader = lane.reader
        self._writer = lane.writer
        self._pacer = TcpPacer(lane.writer.get_extra_info("socket"))
        self._decoder = FrameDecoder(MAX_GREETING)
        self._is_broken = False
        tls = self._writer.get_extra_info("ssl_object")
        assert isinstance(tls, ssl.SSLObject)
        self.peer: PeerId = peer_of(tls.getpeercert(binary_form=True))
        if tls.selected_alpn_protocol() != ALPN:
            raise ProtocolError(Drop.BAD_HELLO, f"the peer's ALPN protocol is not {ALPN}")

    def __repr__(self) -> str:
        return f"TlsStream({self.peer.short} at {self.address})"

    def when_lost(self, call: Callable[[], object]) -> None:
        """Register a callback for the loss of the connection. If it is already lost, the callback runs immediately."""
        if self._tls.is_lost:
            call()
        self._tls.when_lost = call

    def mark_relayed(self) -> None:
        """Record that `address` is not the peer's, but that of a member that relays the stream."""
        self.is_relayed = True
        self.takes_datagrams = False

    async def greet(self) -> None:
        """Send the greeting, which is the first message on every stream. Raises TransportError."""
        await self.send(GREETING + b" " + _RELAYED if self.is_relayed else GREETING)

    async def greeted(self) -> None:
        """Wait for the peer's first message, the greeting. Raises TransportError or ProtocolError (bad_hello)."""
        try:
            greeting = await self.receive()
        except ProtocolError:
            raise ProtocolError(
                Drop.BAD_HELLO, f"the peer sent a handshake greeting of more than {MAX_GREETING} bytes"
            ) from None
        if not greeting.startswith(GREETING):
            raise ProtocolError(
                Drop.BAD_HELLO, f"the peer's handshake greeting does not start with {GREETING.decode()}"
            )
        if _RELAYED in greeting.split():
            self.mark_relayed()
        self._decoder.limit = MAX_MESSAGE

    async def send(self, message: bytes) -> None:
        frame = encode_frame(message)
        if self._writer.is_closing():
            raise self._gone("it was closed")
        try:
            self._writer.write(frame)
            self._pacer.sent(len(frame))
            await self._writer.drain()
        except OSError as error:
            raise self._gone(error.strerror or str(error)) from error

    async def receive(self) -> bytes:
        if self._is_broken:
            raise self._gone("a message was over the limit")
        try:
            while (message := self._decoder.next_message()) is None:
                self._decoder.receive_data(await self._read())
        except ProtocolError:
            self._is_broken = True  # the start of the next message is unknown now
            self._tls.abort()
            raise
        return message

    async def _read(self) -> bytes:
        try:
            data = await self._reader.read(MAX_MESSAGE)  # read everything: small reads would each move the rest
        except OSError as error:
            raise self._gone(error.strerror or str(error)) from error
        if not data:
            raise self._gone("EOF in the middle of a message" if self._decoder.is_inside_message else "peer closed it")
        return data

    def _gone(self, why: str) -> TransportError:
        where = "through the member at" if self.is_relayed else "at"
        return TransportError(f"the stream to {self.peer.short} {where} {self.address} has ended: {why}")

    async def close(self) -> None:
        with contextlib.suppress(OSError):
            await self._tls.close(CLOSE_TIME)
