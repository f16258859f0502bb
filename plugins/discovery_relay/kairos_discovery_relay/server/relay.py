"""The relay server: admits connections, and closes idle ones."""

from __future__ import annotations

import asyncio
import ssl
from collections import Counter
from collections.abc import Coroutine
from typing import Any

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import Frame, Hello, Kind, Purpose, encode_frame
from kairos_discovery_relay.server.connection import Connection
from kairos_discovery_relay.server.handshake import Greeting
from kairos_discovery_relay.server.hosts import Hosts
from kairos_discovery_relay.server.limits import Limits
from kairos_discovery_relay.server.memory import Memory
from kairos_discovery_relay.server.pending_streams import Calls
from kairos_discovery_relay.server.rooms import Rooms
from kairos_discovery_relay.server.session import Session
from kairos_discovery_relay.server.stream import Stream

BUFFER = 1 << 18
"""Size of the shared read buffer; larger than the largest frame. A higher value saves system calls under load."""


class Relay:
    """A relay without its sockets. It is bound to the event loop in which it was created."""

    def __init__(self, limits: Limits, tls: ssl.SSLContext | None = None) -> None:
        self.limits, self.tls = limits, tls
        self.loop = asyncio.get_running_loop()
        self.rooms: Rooms[Session] = Rooms(limits)
        self.calls: Calls[Stream] = Calls(limits)
        self.hosts = Hosts(limits)
        self.connections: set[Greeting | Connection] = set()
        self.buffer = memoryview(bytearray(BUFFER))
        self.drops: Counter[str] = Counter()
        self.ports: list[int] = []  # the listening ports
        self.buffered: Memory[Connection] = Memory()
        self.bytes = self.frames = self.dht_replies = 0
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def memory(self) -> int:
        """The bytes buffered by all connections."""
        return self.buffered.total

    def reclaim_memory(self, room: bytes) -> bool:
        """Return True if a room may buffer more. At the limit, close connections of rooms that exceed their share."""
        while self.memory >= self.limits.memory:
            if (largest := self.buffered.to_evict(room)) is None:
                return False
            largest.end(RelayDrop.MEMORY)
        return True

    def accept(self) -> Greeting:
        """Return the protocol of a new connection."""
        return Greeting(self)

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine in the background, keeping a reference so that the task is not garbage-collected."""
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def admit(self, hello: Hello, transport: asyncio.Transport, host: str) -> None:
        """Switch a connection to the protocol that its hello requests. Raises ProtocolError if it is refused."""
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
        """Disconnect idle members, until cancelled."""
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
