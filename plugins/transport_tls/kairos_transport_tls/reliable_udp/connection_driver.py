"""A pipe as a transport of asyncio, which TLS takes for a TCP connection."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from kairos_transport_tls.handshake import READ
from kairos_transport_tls.reliable_udp.connection import Pipe
from kairos_transport_tls.reliable_udp.wire import Type

HIGH_WATER = 1 << 18
"""Bytes that wait for room on the path until a writer is told to wait. Raising it costs memory, and leaves more to be
delivered after a stream was closed."""

LOW_WATER = HIGH_WATER // 2


class Carrier(asyncio.Transport):
    """Moves bytes between a protocol and a pipe, and datagrams between the pipe and the network.

    All that happens in one turn of the event loop is answered at its end, with one acknowledgement.
    """

    # `loop.start_tls` asks for this mark, and its TLS layer ends a connection by `_force_close`. Neither is documented;
    # the transports of other event loops have both.
    _start_tls_compatible = True

    def __init__(self, pipe: Pipe, send: Callable[[bytes], None], when_over: Callable[[], None]) -> None:
        """Take a pipe, what sends its datagrams, and whom to tell when it has ended and all its bytes are delivered."""
        super().__init__()
        self._pipe, self._send, self._when_over = pipe, send, when_over
        self._loop = asyncio.get_running_loop()
        self._protocol: asyncio.BaseProtocol | None = None
        self._is_closing = self._is_paused = self._is_writer_waiting = False
        self._turn: asyncio.Handle | None = None
        self._timer: asyncio.TimerHandle | None = None

    # -- the network's side -----------------------------------------------------------------------------------------

    def receive(self, kind: Type, body: bytes) -> None:
        """Take a datagram. Raises ProtocolError for one that is to be counted."""
        self._plan_turn()
        self._pipe.receive(kind, body, self._loop.time())

    def stop(self) -> None:
        """End the pipe now, whether all has arrived or not."""
        self._pipe.close(self._loop.time(), linger=0.0)
        self._take_turn()

    def _plan_turn(self) -> None:
        if self._turn is None:
            self._turn = self._loop.call_soon(self._take_turn)

    def _take_turn(self) -> None:
        if self._turn is not None:
            self._turn.cancel()
            self._turn = None
        self._deliver()
        now = self._loop.time()
        self._pipe.handle_timer(now)
        for datagram in self._pipe.datagrams_to_send(now):
            self._send(datagram)
        self._let_write()
        if self._pipe.is_over:
            self._end()
        else:
            self._set_timer()

    def _set_timer(self) -> None:
        at = self._pipe.next_timer()
        if self._timer is not None:
            if self._timer.when() <= at:  # it looks again then; most timers are put off many times
                return
            self._timer.cancel()
        self._timer = self._loop.call_at(at, self._time_has_come)

    def _time_has_come(self) -> None:
        self._timer = None
        if self._pipe.next_timer() <= self._loop.time():
            self._plan_turn()
        else:
            self._set_timer()

    def _end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._pipe.has_unread and self._protocol is not None:
            return  # its reader is slow; `resume_reading` comes back to this
        self._when_over()
        if self._protocol is not None and not self._is_closing:
            assert isinstance(self._protocol, asyncio.Protocol | asyncio.BufferedProtocol)
            self._protocol.eof_received()
            self._lose()

    # -- the protocol's side ----------------------------------------------------------------------------------------

    def _deliver(self) -> None:
        while self._pipe.has_unread and not self._is_paused and self._protocol is not None:
            data = self._pipe.read(READ)
            if isinstance(self._protocol, asyncio.BufferedProtocol):
                _feed(self._protocol, data)
            else:
                assert isinstance(self._protocol, asyncio.Protocol)
                self._protocol.data_received(data)

    def _let_write(self) -> None:
        if self._is_writer_waiting and self._pipe.unsent <= LOW_WATER and self._protocol is not None:
            self._is_writer_waiting = False
            self._protocol.resume_writing()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._is_closing or self._pipe.is_over:
            return
        self._pipe.write(bytes(data))
        self._plan_turn()
        if self._pipe.unsent > HIGH_WATER and not self._is_writer_waiting and self._protocol is not None:
            self._is_writer_waiting = True
            self._protocol.pause_writing()

    def get_write_buffer_size(self) -> int:
        return self._pipe.unsent

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol
        self._plan_turn()

    def get_protocol(self) -> asyncio.BaseProtocol:
        assert self._protocol is not None
        return self._protocol

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused = False
        self._plan_turn()

    def is_reading(self) -> bool:
        return not self._is_paused

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        """Let go of the protocol. As the kernel does for TCP, the pipe still delivers what was written."""
        if not self._is_closing:
            self._pipe.close(self._loop.time())
            self._plan_turn()
            self._lose()

    def abort(self) -> None:
        """Do as `close`: what is left here is what TCP would have handed to the kernel."""
        self.close()

    def _force_close(self, error: BaseException | None) -> None:
        self.close()

    def _lose(self) -> None:
        self._is_closing = True
        protocol, self._protocol = self._protocol, None
        if protocol is not None:
            self._loop.call_soon(protocol.connection_lost, None)


def _feed(protocol: asyncio.BufferedProtocol, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        room = memoryview(protocol.get_buffer(len(rest)))
        size = min(len(room), len(rest))
        room[:size] = rest[:size]
        protocol.buffer_updated(size)
        rest = rest[size:]
