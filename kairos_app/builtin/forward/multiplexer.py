"""Multiplexes forwarded connections over one stream. Three tasks receive, send (round-robin) and monitor the peer."""

from __future__ import annotations

import asyncio
import socket
import time
from collections import deque
from collections.abc import Callable

from kairos_app.builtin.forward.channel import Channel
from kairos_app.builtin.forward.wire import Frame, FrameKind, decode_frame, window_among
from kairos_core import Drop, JobHost, ProtocolError, Stream, TransportError

MAX_CHANNELS = 256
"""Maximum connections on one stream. Keeps one caller from using all connection slots of a node."""

MAX_QUEUED = 32 * MAX_CHANNELS
"""Maximum frames waiting to be sent. Keeps a peer that sends requests but never reads from filling the memory."""

FRAME_SIZE = 256 << 10
"""Bytes in one DATA frame. A higher value needs fewer event loop iterations, but delays the other channels."""

WATCH_INTERVAL = 1.0
"""Seconds between two checks of the peer. This is how long connections can stay open after it is banned."""

DEAD_GRACE = 10.0
"""Seconds that connections stay open while gossip considers the peer dead. A higher value survives longer outages."""


class Multiplexer:
    """Carries many forwarded TCP connections over one stream to a peer.

    `everywhere` is the set of the channels of all multiplexers. It is used to limit their total memory. While
    `is_draining` returns True, the stream ends as soon as it has no established connection.
    """

    def __init__(
        self,
        stream: Stream,
        host: JobHost,
        everywhere: set[Channel],
        *,
        is_draining: Callable[[], bool] = lambda: False,
    ) -> None:
        self.peer = stream.peer
        self.channels: dict[int, Channel] = {}
        self._stream = stream
        self._host = host
        self._everywhere = everywhere
        self._is_draining = is_draining
        self._queue: deque[bytes | Channel] = deque()
        self._has_work = asyncio.Event()

    async def run(self, notice: Callable[[Frame], None]) -> None:
        """Exchange frames until the stream fails, then reset all channels. `notice` is called for each OPEN and RESET.

        Raises TransportError or ProtocolError. The caller closes the stream.
        """
        tasks = [asyncio.create_task(work) for work in (self._receive(notice), self._send(), self._watch())]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            done.pop().result()
        finally:
            for task in tasks:
                task.cancel()
            try:
                await asyncio.gather(*tasks, return_exceptions=True)
            finally:
                for channel in list(self.channels.values()):
                    channel.close()

    def add(self, number: int, connection: socket.socket) -> Channel:
        """Create a channel for a socket. The channel takes ownership of the socket."""
        channel = self.channels[number] = Channel(number, connection, self)
        self._everywhere.add(channel)
        return channel

    def release(self, channel: Channel) -> None:
        del self.channels[channel.number]
        self._everywhere.remove(channel)

    def window(self) -> int:
        return window_among(len(self._everywhere))

    def enqueue(self, item: bytes | Channel) -> None:
        self._queue.append(item)
        self._has_work.set()

    async def _receive(self, notice: Callable[[Frame], None]) -> None:
        while len(self._queue) < MAX_QUEUED:
            frame = decode_frame(await self._stream.receive())
            if frame.kind in (FrameKind.OPEN, FrameKind.RESET):
                notice(frame)
            # Frames may still be in flight after our RESET, so an unknown channel is not an error.
            if frame.kind is not FrameKind.OPEN and (channel := self.channels.get(frame.channel)):
                channel.receive(frame)
        raise ProtocolError(Drop.GREEDY, "the peer keeps sending frames but does not read the replies")

    async def _send(self) -> None:
        buffer = memoryview(bytearray(FRAME_SIZE))
        unbroken = 0
        while await self._has_work.wait():
            while self._queue:
                item = self._queue.popleft()
                if message := item if isinstance(item, bytes) else item.pull(buffer):
                    await self._stream.send(message)
                    unbroken += len(message)
                # `send` does not yield while the peer keeps up, and gossip must keep running.
                if unbroken >= FRAME_SIZE:
                    unbroken = 0
                    await asyncio.sleep(0)
            self._has_work.clear()

    async def _watch(self) -> None:
        alive_at = time.monotonic()
        while self._host.is_member(self.peer):
            if self._host.is_alive(self.peer):
                alive_at = time.monotonic()
            elif time.monotonic() - alive_at > DEAD_GRACE:
                raise TransportError(f"{self.peer.short} does not answer")
            if self._is_draining() and not any(each.is_established for each in self.channels.values()):
                raise TransportError("the port forward is left to another machine")
            await asyncio.sleep(WATCH_INTERVAL)
        raise TransportError(f"the peer {self.peer.short} is no longer a member of the network")
