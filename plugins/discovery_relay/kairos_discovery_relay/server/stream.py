"""One end of a stream between two members: copies bytes to the other end."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import Hello
from kairos_discovery_relay.server.connection import Connection

if TYPE_CHECKING:
    from kairos_discovery_relay.server.relay import Relay

CHUNK = 1 << 16
"""Bytes read at a time: as many may wait at each end. Raising it saves calls into the kernel, and costs memory."""


class Stream(Connection):
    """An end of a stream. It reads nothing until it is joined to the other, and then as fast as the other can take."""

    def __init__(
        self, relay: Relay, transport: asyncio.Transport, host: str, room: bytes, call: Hello | None = None
    ) -> None:
        """Take the caller's hello at its end. Raises ProtocolError (relay_busy)."""
        if call is not None:
            relay.calls.open(call, self)
        super().__init__(relay, transport, host, room)
        self._call = call
        self._other: Stream | None = None
        self._has_ended = False
        self.hold(True)

    def join(self, other: Stream) -> None:
        """Copy between the two ends from now on."""
        self._other, other._other = other, self
        for end in (self, other):
            end.hold(False)

    def give_up(self) -> None:
        """End a caller whom nobody has answered."""
        if self._other is None and not self.transport.is_closing():
            self.end(RelayDrop.UNANSWERED)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Lend the relay's buffer."""
        return self.relay.buffer[:CHUNK]

    def buffer_updated(self, nbytes: int) -> None:
        """Send the bytes to the other end."""
        if self._other is not None:
            self.relay.bytes += nbytes
            self._other.send(bytes(self.relay.buffer[:nbytes]))
            self.pace(nbytes)

    def send(self, data: bytes) -> None:
        """Send bytes from the other end."""
        self.transport.write(data)
        if self.is_behind:
            self.weigh(self.transport.get_write_buffer_size())
            if not self.relay.reclaim_memory(self.room):
                self.end(RelayDrop.MEMORY)

    def pause_writing(self) -> None:
        """Let the other end read no more, until this one has sent all."""
        super().pause_writing()
        if self._other is not None:
            self._other.hold(True)

    def resume_writing(self) -> None:
        """Let the other end read on."""
        super().resume_writing()
        if self._other is not None:
            self._other.hold(False)

    def eof_received(self) -> bool:
        """Pass on that this end sends no more; the other direction goes on. With TLS, asyncio ends both."""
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
        """End the other end too, after it has sent what waits there; after an error at once."""
        other, self._other = self._other, None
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
        if not self.transport.is_closing():  # Python 3.11.2 cannot abort a TLS transport that was closed twice
            self.transport.close()
