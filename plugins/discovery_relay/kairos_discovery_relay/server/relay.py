"""The relay server: admits connections, and closes idle ones."""

from __future__ import annotations

import asyncio

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import Frame, Hello, Kind, Purpose, encode_frame
from kairos_discovery_relay.server.connection import Connection
from kairos_discovery_relay.server.handshake import Handshake
from kairos_discovery_relay.server.room_table import PendingStreams, RoomTable
from kairos_discovery_relay.server.session import Session
from kairos_discovery_relay.server.state import RelayState
from kairos_discovery_relay.server.stream import Stream


class Relay(RelayState):
    """The relay server's logic, without listening sockets. It is bound to the event loop in which it was created."""

    rooms: RoomTable[Session]
    calls: PendingStreams[Stream]
    connections: set[Handshake | Connection]

    def accept(self) -> Handshake:
        """Return the asyncio protocol object that handles a new connection."""
        return Handshake(self)

    def admit(self, hello: Hello, transport: asyncio.Transport, host: str) -> None:
        if hello.purpose == Purpose.MEMBER:
            transport.set_protocol(Session(self, transport, host, hello))
        elif hello.purpose == Purpose.CALL:
            self._call(hello, transport, host)
        else:
            caller = self.calls.answer(hello)
            stream = Stream(self, transport, host, hello.room)
            transport.set_protocol(stream)
            stream.join(caller)

    def _call(self, hello: Hello, transport: asyncio.Transport, host: str) -> None:
        receiver = self.rooms.find(hello.room, hello.receiver)
        if receiver is None:
            raise ProtocolError(RelayDrop.ABSENT, "call")
        stream = Stream(self, transport, host, hello.room, hello)
        transport.set_protocol(stream)
        self.loop.call_later(self.limits.answer, stream.give_up)
        receiver.tell(encode_frame(Frame(Kind.CALLED, hello.member, hello.call)))

    async def watch(self) -> None:
        """Keep disconnecting idle relay clients, until cancelled."""
        while True:
            await asyncio.sleep(self.limits.idle / 8)
            for session in self.rooms.links():
                session.check(self.loop.time())

    async def close(self) -> None:
        """Close all connections."""
        for task in self._tasks:
            task.cancel()
        for connection in self.connections:
            connection.transport.abort()
        for _ in range(10):  # asyncio calls `connection_lost` in later loop iterations
            await asyncio.sleep(0)
