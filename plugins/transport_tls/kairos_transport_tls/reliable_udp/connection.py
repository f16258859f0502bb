"""A reliable UDP connection: an ordered byte stream in both directions. No I/O.

The application calls `write` and `read`, the network calls `receive`, and a timer calls `handle_timer` at `next_timer`.
After each of these, send what `datagrams_to_send` yields.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from kairos_transport_tls.handshake import DEAD_AFTER
from kairos_transport_tls.reliable_udp.receiver import Receiver
from kairos_transport_tls.reliable_udp.sender import Sender
from kairos_transport_tls.reliable_udp.wire import Acknowledgement, Head, Segment, Type, decode_body, encode_ping

_KEEPALIVE = DEAD_AFTER / 2
"""Idle seconds before a keepalive PING is sent. Linux's NAT drops a mapping after 30 s (`nf_conntrack_udp_timeout`).
Raising it sends less on idle streams."""

_PING_AGAIN = 1.0
"""Seconds between unanswered keepalives. Raising it lets fewer lost datagrams end an idle stream."""

LINGER = 10.0
"""Seconds to deliver the remaining data after a connection is closed. Raising it lets a slow path finish, and holds
memory longer for a dead peer."""


class UdpConnection:
    """One end of a reliable UDP connection."""

    def __init__(self, name: bytes, now: float, *, is_opener: bool, unix_offset: float = 0.0) -> None:
        """`unix_offset` is the Unix time minus `now`."""
        self._heads = {kind: Head(kind, name, is_opener).encode() for kind in Type}
        self._sender = Sender(unix_offset)
        self._receiver = Receiver()
        self._received_at = self._pinged_at = now
        self._closes_at = math.inf
        self.is_over = False
        """Whether either end has closed the connection. Received data can still be read."""

    # -- the application's side -------------------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Queue bytes for sending. The queue has no limit, so check `unsent` first."""
        self._sender.write(data)

    @property
    def unsent(self) -> int:
        """The number of queued bytes that have not been sent yet."""
        return self._sender.unsent

    def read(self, size: int) -> bytes:
        """Return received bytes, up to about `size`. Call this only if `has_unread` is true."""
        return self._receiver.read(size)

    @property
    def has_unread(self) -> bool:
        return self._receiver.has_unread

    def close(self, now: float, linger: float = LINGER) -> None:
        """Close the connection once all written data is acknowledged, or after `linger` seconds at the latest."""
        self._closes_at = min(self._closes_at, now + linger)

    # -- the network's side -----------------------------------------------------------------------------------------

    def receive(self, kind: Type, body: bytes, now: float) -> None:
        """Handle the body of a received datagram. Raises ProtocolError if the datagram must be dropped."""
        if kind is Type.END:
            self.is_over = True
            return
        message = decode_body(kind, body)
        self._received_at = now
        if isinstance(message, Segment):
            self._receiver.receive(message)
        elif isinstance(message, Acknowledgement):
            self._sender.receive(message, now)
        else:
            self._receiver.pinged(message)

    def next_timer(self) -> float:
        """Return the time at which `handle_timer` must be called, unless another event comes first."""
        if self.is_over:
            return math.inf
        return min(self._sender.next_timer(), self._ping_at, self._received_at + DEAD_AFTER, self._closes_at)

    def handle_timer(self, now: float) -> None:
        self._sender.handle_timer(now)

    def datagrams_to_send(self, now: float) -> Iterator[bytes]:
        if self.is_over:
            return
        acknowledgement = self._receiver.acknowledgement()
        if acknowledgement is not None:
            yield self._heads[Type.ACK] + acknowledgement.encode()
        for segment in self._sender.segments_to_send(now):
            yield self._heads[Type.DATA] + segment.encode()
        if now >= self._ping_at or self._sender.is_asking:
            self._pinged_at = now
            yield self._heads[Type.PING] + encode_ping(self._sender.ping(now))
        is_closed = self._closes_at < math.inf and self._sender.is_done
        if is_closed or now >= min(self._closes_at, self._received_at + DEAD_AFTER):
            self.is_over = True
            yield self._heads[Type.END]

    @property
    def _ping_at(self) -> float:
        return max(self._received_at + _KEEPALIVE, self._pinged_at + _PING_AGAIN)
