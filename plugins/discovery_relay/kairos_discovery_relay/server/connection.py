"""The base class of the relay's connections: flow control, memory accounting and rate limiting."""

from __future__ import annotations

import asyncio

from kairos_core import ProtocolError
from kairos_core.net.rate_limit import RateLimiter
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.server.state import RelayState

BURST = 0.25
"""The burst that a connection may send after a pause, in seconds of its rate. Larger bursts delay other members."""


class Connection(asyncio.BufferedProtocol):
    """A connection that has completed the handshake.

    All connections read into one shared buffer, so idle ones need no memory for reading. This is safe because asyncio
    fills the buffer and calls `buffer_updated` before it reads from the next connection.
    """

    def __init__(self, relay: RelayState, transport: asyncio.Transport, host: str, room: bytes) -> None:
        self.relay = relay
        self.transport = transport
        self.room = room
        self._host = host
        self._limiter = RateLimiter(relay.limits.rate, BURST * relay.limits.rate)
        self._is_throttled = False
        self._is_held = False
        self.is_behind = False  # the send queue is not empty
        self.waiting = 0  # size of the send queue when last measured
        self._rest = b""  # an incomplete frame
        # Makes asyncio report when the send queue fills and empties. With `high=0`, its TLS layer alternates both.
        transport.set_write_buffer_limits(high=1, low=0)
        relay.connections.add(self)

    def pause_writing(self) -> None:
        """Record that the send queue is no longer empty."""
        self.is_behind = True

    def resume_writing(self) -> None:
        """Record that the send queue is empty."""
        self.is_behind = False
        self.weigh(0)

    def connection_lost(self, exc: Exception | None) -> None:
        """Release this connection's share of the memory and connection limits."""
        self.relay.buffered.record(self.room, self, 0)
        self.relay.connections.discard(self)
        self.relay.hosts.leave(self._host)

    def weigh(self, size: int) -> None:
        """Record the size of this connection's send queue."""
        self.waiting = size
        self.relay.buffered.record(self.room, self, size + len(self._rest))

    def end(self, drop: RelayDrop) -> None:
        """Abort the connection, and count the reason."""
        self.relay.drops[drop] += 1
        self.relay.buffered.record(self.room, self, 0)
        self.transport.abort()

    def pace(self, count: int) -> None:
        """Pause reading from this connection for a while if the client has exceeded its rate limit."""
        loop = self.relay.loop
        delay = self._limiter.spend(None, count, loop.time())
        if delay:
            self._is_throttled = True
            self.transport.pause_reading()
            loop.call_later(delay, self._end_throttling)

    def hold(self, is_held: bool) -> None:
        """Pause or resume reading from this connection, depending on whether the receiver can accept more data."""
        self._is_held = is_held
        if is_held:
            self.transport.pause_reading()
        elif not self._is_throttled:
            self.transport.resume_reading()

    def _end_throttling(self) -> None:
        self._is_throttled = False
        if not self._is_held:
            self.transport.resume_reading()


def drop_of(error: ProtocolError) -> RelayDrop:
    """Return the drop reason of a relay protocol error."""
    return RelayDrop(error.drop)
