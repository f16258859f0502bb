"""The base of all connections to a relay: controls their flow, and limits their memory and their rate."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.server.throttle import Throttle

if TYPE_CHECKING:
    from kairos_discovery_relay.server.relay import Relay


class Connection(asyncio.BufferedProtocol):
    """A connection that has said its hello.

    All connections read into one buffer, the relay's: asyncio asks for it, fills it and hands it back before it turns
    to the next connection. So thousands of idle ones need no memory for it.
    """

    def __init__(self, relay: Relay, transport: asyncio.Transport, host: str, room: bytes) -> None:
        self.relay, self.transport, self.room = relay, transport, room
        self._host = host
        self._throttle = Throttle(relay.limits.rate)
        self._is_throttled = False
        self._is_held = False
        self.is_behind = False  # whether anything waits to be sent
        self.waiting = 0  # bytes, when it was last looked at
        self._rest = b""  # the beginning of a frame
        # So asyncio says when bytes begin to wait, and when none do any more. With `high` 0 its TLS says both in turns.
        transport.set_write_buffer_limits(high=1, low=0)
        relay.connections.add(self)

    def pause_writing(self) -> None:
        """Note that bytes wait: the kernel has not taken all."""
        self.is_behind = True

    def resume_writing(self) -> None:
        """Note that no bytes wait any more."""
        self.is_behind = False
        self.weigh(0)

    def connection_lost(self, exc: Exception | None) -> None:
        """Give back what this connection took."""
        self.relay.buffered.record(self.room, self, 0)
        self.relay.connections.discard(self)
        self.relay.hosts.leave(self._host)

    def weigh(self, size: int) -> None:
        """Set the bytes that this connection keeps waiting."""
        self.waiting = size
        self.relay.buffered.record(self.room, self, size + len(self._rest))

    def end(self, drop: RelayDrop) -> None:
        """End the connection at once, and count why."""
        self.relay.drops[drop] += 1
        self.relay.buffered.record(self.room, self, 0)
        self.transport.abort()

    def pace(self, count: int) -> None:
        """Read on later, if this connection has sent faster than its rate."""
        loop = self.relay.loop
        delay = self._throttle.delay(count, loop.time())
        if delay:
            self._is_throttled = True
            self.transport.pause_reading()
            loop.call_later(delay, self._read_on)

    def hold(self, is_held: bool) -> None:
        """Stop reading while the receiver of what is read cannot take it, or read on."""
        self._is_held = is_held
        if is_held:
            self.transport.pause_reading()
        elif not self._is_throttled:
            self.transport.resume_reading()

    def _read_on(self) -> None:
        self._is_throttled = False
        if not self._is_held:
            self.transport.resume_reading()


def drop_of(error: ProtocolError) -> RelayDrop:
    """Return the reason that an error of this protocol names."""
    return RelayDrop(error.drop)
