"""One end of a relayed stream between two clients. It copies the received bytes to the other end."""

from __future__ import annotations

import asyncio

from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import Hello
from kairos_discovery_relay.server.connection import Connection
from kairos_discovery_relay.server.state import RelayState
from kairos_sdk.system.tcp_pacing import TcpPacer

CHUNK = 1 << 16
"""Bytes per read, and so the most that is queued at each end. A higher value saves system calls but uses more memory.
"""


class Stream(Connection):
    """One end of a relayed stream. Reading starts when both ends are connected, and follows the other end's speed."""

    def __init__(
        self, relay: RelayState, transport: asyncio.Transport, host: str, room: bytes, call: Hello | None = None
    ) -> None:
        """Create one end of a relayed stream. Raises ProtocolError.

        `call` is the client's hello message if this client opens the stream, and None if it accepts the stream.
        """
        if call is not None:
            relay.calls.open(call, self)
        super().__init__(relay, transport, host, room)
        self._call = call
        self._tcp_pacer = TcpPacer(transport.get_extra_info("socket"))
        self._other: Stream | None = None
        self._has_ended = False
        self.hold(True)

    def join(self, other: Stream) -> None:
        """Start copying between the two ends."""
        self._other = other
        other._other = self
        for end in (self, other):
            end.hold(False)

    def give_up(self) -> None:
        """Close the connection that opened the stream if no peer has accepted the stream."""
        if self._other is None and not self.transport.is_closing():
            self.end(RelayDrop.UNANSWERED)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the shared read buffer."""
        return self.relay.buffer[:CHUNK]

    def buffer_updated(self, nbytes: int) -> None:
        """Send the bytes to the other end."""
        if self._other is not None:
            self.relay.bytes += nbytes
            self._other.send(bytes(self.relay.buffer[:nbytes]))
            self.pace(nbytes)

    def send(self, data: bytes) -> None:
        """Send this client the bytes that arrived at the other end of the stream."""
        self.transport.write(data)
        self._tcp_pacer.sent(len(data))
        if self.is_behind:
            self.weigh(self.transport.get_write_buffer_size())
            if not self.relay.reclaim_memory(self.room):
                self.end(RelayDrop.MEMORY)

    def pause_writing(self) -> None:
        """Pause reading at the other end until this end's send queue is empty."""
        super().pause_writing()
        if self._other is not None:
            self._other.hold(True)

    def resume_writing(self) -> None:
        """Resume reading at the other end."""
        super().resume_writing()
        if self._other is not None:
            self._other.hold(False)

    def eof_received(self) -> bool:
        """Forward the half-close; the other direction stays open. With TLS, asyncio closes both directions."""
        self._has_ended = True
        other = self._other
        if other is None:
            return False
        if other._has_ended or not other.transport.can_write_eof():
            other._close()
            return False
        other.transport.write_eof()
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        """Close the other end too: abort it after an error, otherwise flush it first."""
        other = self._other
        self._other = None
        if other is not None:
            other._other = None
            if exc is None:
                other._close()
            else:
                other.transport.abort()
        if self._call is not None:
            self.relay.calls.close(self._call)
        super().connection_lost(exc)

    def _close(self) -> None:
        if not self.transport.is_closing():
            self.transport.close()
