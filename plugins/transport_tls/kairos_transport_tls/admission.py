"""Accepts inbound TLS streams, and limits the resources that unauthenticated peers can use."""

from __future__ import annotations

import asyncio
import errno
import socket
import ssl
from collections.abc import Sequence
from functools import partial

from kairos_core import Address, Drop, ProtocolError, TransportError, TransportHost
from kairos_transport_tls.contexts import Contexts, InitialContext
from kairos_transport_tls.drops import TlsDrop
from kairos_transport_tls.handshake import Connection, TlsConnection, start_tls
from kairos_transport_tls.sockets import from_kernel
from kairos_transport_tls.stream import TlsStream

HANDSHAKE_TIME = 10.0
"""Timeout in seconds for the TLS handshake and greeting, against peers that connect and then stall. Raising it allows
slower links, and lets an idle attacker hold a slot for longer."""

MAX_HANDSHAKES = 64
"""Maximum concurrent handshakes, about 300 kB each, against a flood of half-open connections. A new one evicts the
oldest, so to lock a member out, an attacker must open 64 within the few milliseconds of that member's handshake."""

MAX_STREAMS = 512
"""Maximum open inbound streams, about 220 kB each. Prevents members from exhausting memory and file descriptors (1024
is a common limit)."""

MAX_STREAMS_PER_PEER = 32
"""Maximum open inbound streams from one peer, so that one faulty member cannot use all slots."""

_NOT_A_MEMBER = {"CERTIFICATE_VERIFY_FAILED", "PEER_DID_NOT_RETURN_A_CERTIFICATE"}
_EXHAUSTED = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}
_PAUSE = 0.5
"""Seconds to pause when file descriptors are exhausted; retrying accept in a tight loop would not free any."""


class Admission:
    """Accepts TLS connections and passes the authenticated streams to the node. Owns the listening sockets."""

    def __init__(self, host: TransportHost, contexts: Contexts) -> None:
        self._host = host
        self._contexts = contexts
        self._inbound: set[TlsStream] = set()
        self._handshakes: dict[asyncio.Task[TlsStream | None], None] = {}  # oldest first
        self._listening: list[asyncio.Task[None]] = []
        self._sockets: Sequence[socket.socket] = ()
        self._is_closed = False

    def listen(self, sockets: Sequence[socket.socket]) -> None:
        self._sockets = sockets
        self._listening = [asyncio.create_task(self._accept_from(each)) for each in sockets]

    async def close(self) -> None:
        """Stop listening, cancel unfinished handshakes, and close the streams."""
        self._is_closed = True  # reliable UDP connections may still arrive
        tasks = [*self._listening, *self._handshakes]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for each in self._sockets:
            each.close()
        await asyncio.gather(*(stream.close() for stream in self._inbound))

    async def _accept_from(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                connection, name = await loop.sock_accept(listener)
            except OSError as error:  # any other error: the client disconnected before accept
                if error.errno in _EXHAUSTED:
                    self._host.dropped(TlsDrop.NO_DESCRIPTORS)
                    await asyncio.sleep(_PAUSE)
            else:
                self.admit(connection, from_kernel(name))
            # An accept that returns immediately does not yield, so a flood would starve the event loop.
            await asyncio.sleep(0)

    def admit(self, connection: Connection, source: Address) -> None:
        """Run the TLS handshake of an inbound connection. Pass the stream to the node, or close it on failure."""
        if self._is_closed:
            connection.close()
            return
        if len(self._handshakes) >= MAX_HANDSHAKES:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            oldest.cancel()
            self._host.dropped(TlsDrop.CROWDED)
        task = asyncio.create_task(self._receive(connection, source))
        self._handshakes[task] = None
        task.add_done_callback(partial(self._end, connection))

    def _end(self, connection: Connection, task: asyncio.Task[TlsStream | None]) -> None:
        self._handshakes.pop(task, None)
        stream = None if task.cancelled() else task.result()
        if stream is None:
            connection.close()  # a task that was cancelled before it started has not closed it
        else:
            self._host.stream_accepted(stream)

    async def _receive(self, connection: Connection, source: Address) -> TlsStream | None:
        initial = self._contexts.enter()
        try:
            async with asyncio.timeout(HANDSHAKE_TIME):
                tls = await _handshake(connection, initial)
                return await self._greet(tls, source, initial)
        except TimeoutError:
            self._host.dropped(Drop.SLOW_PEER)
        except ProtocolError as error:
            self._host.dropped(error.drop)
        except TransportError:
            self._host.dropped(TlsDrop.ABANDONED)
        finally:
            self._contexts.leave(initial)
        return None

    async def _greet(self, tls: TlsConnection, source: Address, initial: InitialContext) -> TlsStream:
        try:
            stream = TlsStream(tls, source)
            await stream.greeted()
            self._contexts.check_accepted(initial.name)
            self._register(stream)
            await stream.greet()
        except BaseException:
            tls.abort()
            raise
        return stream

    def _register(self, stream: TlsStream) -> None:
        if stream.peer == self._host.identity.peer_id:
            raise ProtocolError(Drop.LOOPED, "this node connected to itself")
        from_this_peer = sum(other.peer == stream.peer for other in self._inbound)
        if len(self._inbound) >= MAX_STREAMS or from_this_peer >= MAX_STREAMS_PER_PEER:
            raise ProtocolError(TlsDrop.TOO_MANY_STREAMS)
        self._inbound.add(stream)
        stream.when_lost(lambda: self._inbound.discard(stream))


async def _handshake(connection: Connection, initial: InitialContext) -> TlsConnection:
    try:
        return await start_tls(connection, initial.context, server_name=None)
    except ssl.SSLError as error:
        raise ProtocolError(Drop.STRANGER if error.reason in _NOT_A_MEMBER else initial.outcome) from error
    except OSError as error:
        raise ProtocolError(initial.outcome) from error
