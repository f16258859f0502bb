"""Wraps a reliable UDP connection in an asyncio transport, so that TLS can use it like a TCP connection."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from kairos_transport_tls.handshake import READ
from kairos_transport_tls.reliable_udp.connection import UdpConnection
from kairos_transport_tls.reliable_udp.wire import Type

HIGH_WATER = 1 << 18
"""The writer is paused above this many unsent bytes. Raising it costs memory, and leaves more to deliver after a stream
is closed."""

LOW_WATER = HIGH_WATER // 2


class UdpConnectionDriver(asyncio.Transport):
    """Moves bytes between an asyncio protocol and a reliable UDP connection, and sends the connection's datagrams.

    All datagrams received in one event loop iteration are answered with a single acknowledgement.
    """

    # `loop.start_tls` requires this attribute, and its TLS layer closes a connection with `_force_close`. Neither is
    # documented; the transports of other event loops have both.
    _start_tls_compatible = True

    def __init__(self, pipe: UdpConnection, send: Callable[[bytes], None], when_over: Callable[[], None]) -> None:
        """Wrap a reliable UDP connection as an asyncio transport.

        The callback `send` sends a datagram. `when_over` is called once the connection is closed and all its data is
        read.
        """
        super().__init__()
        self._connection = pipe
        self._send = send
        self._when_over = when_over
        self._loop = asyncio.get_running_loop()
        self._protocol: asyncio.BaseProtocol | None = None
        self._is_closing = self._is_paused = self._is_writer_waiting = False
        self._step: asyncio.Handle | None = None
        self._timer: asyncio.TimerHandle | None = None

    # -- the network's side -----------------------------------------------------------------------------------------

    def receive(self, kind: Type, body: bytes) -> None:
        """Handle a received datagram. Raises ProtocolError if the datagram must be dropped."""
        self._schedule_step()
        self._connection.receive(kind, body, self._loop.time())

    def stop(self) -> None:
        """Close the connection immediately, even if data is unacknowledged."""
        self._connection.close(self._loop.time(), linger=0.0)
        self._run_step()

    def _schedule_step(self) -> None:
        if self._step is None:
            self._step = self._loop.call_soon(self._run_step)

    def _run_step(self) -> None:
        if self._step is not None:
            self._step.cancel()
            self._step = None
        self._deliver()
        now = self._loop.time()
        self._connection.handle_timer(now)
        for datagram in self._connection.datagrams_to_send(now):
            self._send(datagram)
        self._resume_writer()
        if self._connection.is_over:
            self._end()
        else:
            self._set_timer()

    def _set_timer(self) -> None:
        at = self._connection.next_timer()
        if self._timer is not None:
            if self._timer.when() <= at:  # it reschedules itself; most deadlines are postponed many times
                return
            self._timer.cancel()
        self._timer = self._loop.call_at(at, self._handle_timer)

    def _handle_timer(self) -> None:
        self._timer = None
        if self._connection.next_timer() <= self._loop.time():
            self._schedule_step()
        else:
            self._set_timer()

    def _end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._connection.has_unread and self._protocol is not None:
            return  # the reader is slow; `resume_reading` leads here again
        self._when_over()
        if self._protocol is not None and not self._is_closing:
            assert isinstance(self._protocol, asyncio.Protocol | asyncio.BufferedProtocol)
            self._protocol.eof_received()
            self._detach()

    # -- the protocol's side ----------------------------------------------------------------------------------------

    def _deliver(self) -> None:
        while self._connection.has_unread and not self._is_paused and self._protocol is not None:
            data = self._connection.read(READ)
            if isinstance(self._protocol, asyncio.BufferedProtocol):
                _feed(self._protocol, data)
            else:
                assert isinstance(self._protocol, asyncio.Protocol)
                self._protocol.data_received(data)

    def _resume_writer(self) -> None:
        if self._is_writer_waiting and self._connection.unsent <= LOW_WATER and self._protocol is not None:
            self._is_writer_waiting = False
            self._protocol.resume_writing()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._is_closing or self._connection.is_over:
            return
        self._connection.write(bytes(data))
        self._schedule_step()
        if self._connection.unsent > HIGH_WATER and not self._is_writer_waiting and self._protocol is not None:
            self._is_writer_waiting = True
            self._protocol.pause_writing()

    def get_write_buffer_size(self) -> int:
        return self._connection.unsent

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol
        self._schedule_step()

    def get_protocol(self) -> asyncio.BaseProtocol:
        assert self._protocol is not None
        return self._protocol

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused = False
        self._schedule_step()

    def is_reading(self) -> bool:
        return not self._is_paused

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        """Close the connection. As with a TCP socket, data that was already written is still delivered."""
        if not self._is_closing:
            self._connection.close(self._loop.time())
            self._schedule_step()
            self._detach()

    def abort(self) -> None:
        """Close the connection, exactly like `close`. Queued data is still sent, as the kernel does for TCP."""
        self.close()

    def _force_close(self, error: BaseException | None) -> None:
        self.close()

    def _detach(self) -> None:
        self._is_closing = True
        protocol = self._protocol
        self._protocol = None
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
