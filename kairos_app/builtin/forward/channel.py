"""Carries one forwarded TCP connection over a shared peer stream, with flow control, half-close and reset."""

from __future__ import annotations

import asyncio
import errno
import socket
import struct
import sys
from typing import Protocol

from kairos_app.builtin.forward.wire import HEADER, MAX_WINDOW, Frame, FrameKind, Reason, encode_control
from kairos_core import Drop, ProtocolError

SYN_RETRIES = 2
"""SYN retransmissions before a port counts as unreachable: 7 s in total. Each further one doubles that time."""

_LINGER = struct.Struct("HH" if sys.platform == "win32" else "ii")

# Values of SO_LINGER. With a linger time of 0, closing a socket resets its connection (socket(7)).
_RESET_ON_CLOSE = _LINGER.pack(1, 0)
_FLUSH_ON_CLOSE = _LINGER.pack(0, 0)


class ChannelOwner(Protocol):
    """The methods of the multiplexer that a channel calls."""

    def window(self) -> int:
        """Return a channel's flow-control window: the most bytes that may be buffered or still allowed to arrive."""

    def enqueue(self, item: bytes | Channel) -> None:
        """Add an item to the send queue: a frame, or a channel that may have data to send (see `Channel.pull`)."""

    def release(self, channel: Channel) -> None:
        """Remove a closed channel."""


class Channel:
    """One forwarded connection. It owns its socket and never blocks: the event loop and the multiplexer call it."""

    def __init__(self, number: int, connection: socket.socket, owner: ChannelOwner) -> None:
        self.number = number
        self._socket = connection
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self._descriptor = connection.fileno()
        self._credit = 0  # bytes that we may send
        self._granted = 0  # bytes that the peer may send
        self._backlog = bytearray()  # received from the peer, not yet written to the socket
        self._is_started = self._is_queued = self._is_broken = self._is_closed = False
        self._has_sent_end = self._has_received_end = False
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        # An interrupted transfer must not look complete to the application, even if this process is killed.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)

    @property
    def is_established(self) -> bool:
        """Whether the socket has connected."""
        return self._is_started

    def connect(self, host: str, port: int) -> None:
        """Connect the socket to an IP address and start forwarding, or send the peer a RESET with the reason."""
        if sys.platform == "linux":
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_SYNCNT, SYN_RETRIES)
        error = self._socket.connect_ex((host, port))
        if error in (errno.EINPROGRESS, errno.EWOULDBLOCK):  # Windows reports the second
            self._loop.add_writer(self._descriptor, self._finish_connecting)
        else:
            self._finish_connecting(error)

    def start(self) -> None:
        """Start forwarding the bytes of a connected socket."""
        self._is_started = True
        self._flush()
        self._schedule_read()

    def receive(self, frame: Frame) -> None:
        """Process a frame from the peer. Raises ProtocolError (malformed) if it violates flow control."""
        if frame.kind is FrameKind.DATA:
            self._write(frame.payload)
        elif frame.kind is FrameKind.CREDIT:
            self._credit += frame.number
            if self._credit > MAX_WINDOW:
                raise ProtocolError(Drop.MALFORMED, "the peer granted more flow-control credit than the maximum")
            self._schedule_read()
        elif frame.kind is FrameKind.END:
            self._has_received_end = True
            self._granted = 0
            if self._is_started:
                self._flush()
        else:
            self.close()

    def pull(self, buffer: memoryview) -> bytes | None:
        """Read from the socket into the caller's buffer, and return a DATA frame; None if no data is ready."""
        self._is_queued = False
        if self._is_closed:
            return None
        size = self._read(buffer[HEADER.size : HEADER.size + self._credit])
        if not size:
            if self._is_broken:
                self._reset(Reason.BROKEN)
            return None
        self._credit -= size
        self._schedule_read()
        HEADER.pack_into(buffer, 0, FrameKind.DATA, self.number)
        return bytes(buffer[: HEADER.size + size])

    def close(self) -> None:
        """Close the socket. The application sees a TCP reset unless both directions were shut down cleanly."""
        if not self._is_closed:
            self._is_closed = True
            self._loop.remove_reader(self._descriptor)
            self._loop.remove_writer(self._descriptor)
            self._socket.close()
            self._owner.release(self)

    def _finish_connecting(self, error: int = 0) -> None:
        error = error or self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if error:
            self._reset(Reason.REFUSED if error == errno.ECONNREFUSED else Reason.UNREACHABLE)
        else:
            self.start()

    def _schedule_read(self) -> None:
        if self._is_started and not self._is_queued:
            self._is_queued = True
            self._loop.remove_reader(self._descriptor)
            self._owner.enqueue(self)

    def _read(self, room: memoryview) -> int:
        if self._has_sent_end or not room:
            return 0
        try:
            size = self._socket.recv_into(room)
        except BlockingIOError:
            self._loop.add_reader(self._descriptor, self._schedule_read)
            return 0
        except OSError:
            self._is_broken = True
            return 0
        if not size and not self._is_broken:
            self._has_sent_end = True
            self._send_control(FrameKind.END)
            self._close_if_done()
        return size

    def _write(self, payload: memoryview) -> None:
        self._granted -= len(payload)
        if self._granted < 0:
            raise ProtocolError(Drop.MALFORMED, "the peer sent more data than flow control allows")
        if self._backlog:
            self._backlog += payload
        elif (sent := self._send(payload)) < len(payload):
            self._backlog += payload[sent:]
            self._loop.add_writer(self._descriptor, self._flush)
        self._grant()

    def _flush(self) -> None:
        if self._backlog:
            del self._backlog[: self._send(self._backlog)]
        self._grant()
        if not self._backlog:
            self._loop.remove_writer(self._descriptor)
            if self._has_received_end:
                self._shut_down()

    def _send(self, payload: memoryview | bytearray) -> int:
        try:
            return self._socket.send(payload)
        except BlockingIOError:
            return 0
        except OSError:
            self._break()
            return len(payload)

    def _shut_down(self) -> None:
        try:
            self._socket.shutdown(socket.SHUT_WR)
        except OSError:
            self._break()
        self._close_if_done()

    def _break(self) -> None:
        """Reset the connection, but first forward the remaining data, which is often an error message."""
        self._is_broken = True
        self._schedule_read()

    def _grant(self) -> None:
        window = self._owner.window()
        free = window - self._granted - len(self._backlog)
        if free >= window // 4 and not self._has_received_end:
            self._granted += free
            self._send_control(FrameKind.CREDIT, free)

    def _close_if_done(self) -> None:
        if self._has_sent_end and self._has_received_end and not self._backlog:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _FLUSH_ON_CLOSE)
            self.close()

    def _reset(self, reason: Reason) -> None:
        self._send_control(FrameKind.RESET, reason)
        self.close()

    def _send_control(self, kind: FrameKind, number: int = 0) -> None:
        self._owner.enqueue(encode_control(kind, self.number, number))


def refuse(connection: socket.socket) -> None:
    """Close an accepted connection with a reset."""
    with connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
