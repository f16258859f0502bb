"""A client's connection to the relay: forwards datagrams to and from the other clients of the same network."""

from __future__ import annotations

import asyncio

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import HEAD, Frame, Hello, Kind, encode_frame
from kairos_discovery_relay.send_queue import QueueDelayLimit
from kairos_discovery_relay.server.connection import Connection, drop_of
from kairos_discovery_relay.server.forwarding import Run, runs
from kairos_discovery_relay.server.state import RelayState

_PING = encode_frame(Frame(Kind.PING))


class Session(Connection):
    """A client's connection to the relay. A client that reads slowly loses datagrams, and does not delay others."""

    def __init__(self, relay: RelayState, transport: asyncio.Transport, host: str, hello: Hello) -> None:
        """Register the client in its network. Raises ProtocolError (relay_no_room, relay_room_full) at a limit."""
        self._hello = hello
        self._delay_limit = QueueDelayLimit()
        self.heard = relay.loop.time()
        self._others: dict[bytes, Session]
        self._others, replaced = relay.rooms.enter(hello.room, hello.member, self)
        super().__init__(relay, transport, host, hello.room)
        if replaced is not None:
            replaced.end(RelayDrop.REPLACED)
        self._introduce(is_new=replaced is None)

    def _introduce(self, *, is_new: bool) -> None:
        """Tell this client which other clients of its network are connected.

        If this client is new (not reconnecting), also tell the others about it.
        """
        others = [(member, link) for member, link in self._others.items() if link is not self]
        self.tell(b"".join(encode_frame(Frame(Kind.HERE, member)) for member, _ in others))
        if is_new:
            for _, link in others:
                link.tell(encode_frame(Frame(Kind.HERE, self._hello.member)))

    def get_buffer(self, sizehint: int) -> memoryview:
        """Copy this connection's incomplete frame to the start of the shared read buffer, and return the buffer."""
        rest = self._rest
        buffer = self.relay.buffer
        buffer[: len(rest)] = rest
        return buffer[len(rest) :]

    def buffer_updated(self, nbytes: int) -> None:
        """Forward the complete frames."""
        self.heard = self.relay.loop.time()
        data = self.relay.buffer[: len(self._rest) + nbytes]
        used = 0
        try:
            for run in runs(data, self._hello.member):
                used += len(run.data)
                self._handle(run)
        except ProtocolError as error:
            self.end(drop_of(error))
            return
        self._keep(bytes(data[used:]))
        self.pace(nbytes)

    def _keep(self, rest: bytes) -> None:
        """Save an incomplete frame for the next read."""
        if rest or self._rest:
            self._rest = rest
            self.weigh(self.waiting)
        if rest and not self.relay.reclaim_memory(self.room):
            self.end(RelayDrop.MEMORY)

    def _handle(self, run: Run) -> None:
        if run.kind == Kind.DATAGRAMS:
            receiver = self._others.get(run.member)
            if receiver is None:
                self.relay.drops[RelayDrop.ABSENT] += run.frames
            else:
                receiver.send(run.data, run.frames)
        elif run.kind == Kind.PING:
            self.send(encode_frame(Frame(Kind.PONG, data=bytes(run.data[HEAD.size :]))), 1)

    def send(self, data: memoryview | bytes, frames: int) -> None:
        """Send frames, or drop them if the send queue is full or slow."""
        relay = self.relay
        transport = self.transport
        if self.is_behind:
            self.weigh(transport.get_write_buffer_size())
            is_slow = self.waiting + len(data) > relay.limits.waiting
            if is_slow or not relay.reclaim_memory(self.room):
                relay.drops[RelayDrop.SLOW if is_slow else RelayDrop.MEMORY] += frames
                return
        if not self._delay_limit.admits(len(data), self.waiting, relay.loop.time()):
            relay.drops[RelayDrop.SLOW] += frames
            return
        relay.frames += frames
        relay.bytes += len(data)
        # Copy, because the buffer is reused and asyncio may keep a reference to unsent data.
        transport.write(bytes(data))
        if self.is_behind:
            self.weigh(transport.get_write_buffer_size())

    def tell(self, data: bytes) -> None:
        """Send control frames, which must not be dropped. A client that does not read these frames is disconnected."""
        if self.transport.is_closing():
            return
        if self.is_behind and self.transport.get_write_buffer_size() > 2 * self.relay.limits.waiting:
            self.end(RelayDrop.STUCK)
        elif data:
            self.transport.write(data)

    def check(self, now: float) -> None:
        """Send a PING to a client that is idle for half the timeout, and disconnect it after the full timeout."""
        silence = now - self.heard
        idle = self.relay.limits.idle
        if silence > idle:
            self.end(RelayDrop.SILENT)
        elif silence > idle / 2:
            self.tell(_PING)

    def connection_lost(self, exc: Exception | None) -> None:
        """Unregister the client and notify the other clients of its network, unless the client has reconnected."""
        if self.relay.rooms.leave(self._hello.room, self._hello.member, self):
            gone = encode_frame(Frame(Kind.GONE, self._hello.member))
            for link in list(self._others.values()):
                link.tell(gone)
        super().connection_lost(exc)
