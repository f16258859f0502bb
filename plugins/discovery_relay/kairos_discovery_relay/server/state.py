"""The state that all connections of a relay share."""

from __future__ import annotations

import asyncio
import ssl
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Coroutine
from typing import Any

from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import Hello
from kairos_discovery_relay.server.buffer_usage import BufferUsage
from kairos_discovery_relay.server.limits import ConnectionCounts, Limits
from kairos_discovery_relay.server.room_table import PendingStreams, RoomTable

BUFFER = 1 << 18
"""Size of the shared read buffer; larger than the largest frame. A higher value saves system calls under load."""


class RelayState(ABC):
    """The part of `Relay` that connections use. It is a separate class to avoid a circular import."""

    def __init__(self, limits: Limits, tls: ssl.SSLContext | None = None) -> None:
        self.limits = limits
        self.tls = tls
        self.loop = asyncio.get_running_loop()
        self.rooms: RoomTable[Any] = RoomTable(limits)
        self.calls: PendingStreams[Any] = PendingStreams(limits)
        self.hosts = ConnectionCounts(limits)
        self.connections: set[Any] = set()
        self.buffer = memoryview(bytearray(BUFFER))
        self.drops: Counter[str] = Counter()
        self.ports: list[int] = []  # the listening ports
        self.buffered: BufferUsage[Any] = BufferUsage()
        self.bytes = self.frames = self.dht_replies = 0
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def memory(self) -> int:
        """The bytes buffered by all connections."""
        return self.buffered.total

    def reclaim_memory(self, room: bytes) -> bool:
        """Free buffer memory for a network if the relay's memory is full. Return True if the network may buffer more.

        Memory is freed by closing connections of networks that buffer more data.
        """
        while self.memory >= self.limits.memory:
            if (largest := self.buffered.to_evict(room)) is None:
                return False
            largest.end(RelayDrop.MEMORY)
        return True

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine in the background, keeping a reference so that the task is not garbage-collected."""
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    @abstractmethod
    def admit(self, hello: Hello, transport: asyncio.Transport, host: str) -> None:
        """Pass a connection to the handler that its hello message requests. Raises ProtocolError if it is refused."""
