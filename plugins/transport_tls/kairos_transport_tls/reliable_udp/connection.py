"""A pipe: reliable, ordered bytes in both directions over datagrams. Pure.

The application calls `write` and `read`, the network `receive`, a clock `handle_timer` at `next_timer`. After any of
these `datagrams_to_send` says what is to leave.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from kairos_transport_tls.handshake import DEAD_AFTER
from kairos_transport_tls.reliable_udp.receiver import Receiver
from kairos_transport_tls.reliable_udp.sender import Sender
from kairos_transport_tls.reliable_udp.wire import Acknowledgement, Head, Segment, Type, decode_body, encode_ping

_KEEPALIVE = DEAD_AFTER / 2
"""Seconds of silence after which the peer is asked for a sign of life. Linux' NAT forgets a mapping after 30 s
(`nf_conntrack_udp_timeout`). Raising it sends less on idle streams."""

LINGER = 10.0
"""Seconds for what was written last to arrive after a pipe was closed. Raising it lets a slow path finish, and a dead
peer hold our memory longer."""


class Pipe:
    """One side of a pipe."""

    def __init__(self, name: bytes, now: float, *, is_opener: bool) -> None:
        self._heads = {kind: Head(kind, name, is_opener).encode() for kind in Type}
        self._sender, self._receiver = Sender(), Receiver()
        self._heard_at = self._asked_at = now
        self._closes_at = math.inf
        self.is_over = False
        """Whether the pipe has ended, on either side. What had arrived can still be read."""

    # -- the application's side -------------------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Add bytes to what is sent. There is no limit: look at `unsent` first."""
        self._sender.write(data)

    @property
    def unsent(self) -> int:
        """How many bytes wait for room on the path."""
        return self._sender.unsent

    def read(self, size: int) -> bytes:
        """Return the next bytes that have come, about `size` at most. There must be some."""
        return self._receiver.read(size)

    @property
    def has_unread(self) -> bool:
        """Say whether there is something to read."""
        return self._receiver.has_unread

    def close(self, now: float, linger: float = LINGER) -> None:
        """End the pipe as soon as everything written has arrived, and after `linger` seconds in any case."""
        self._closes_at = min(self._closes_at, now + linger)

    # -- the network's side -----------------------------------------------------------------------------------------

    def receive(self, kind: Type, body: bytes, now: float) -> None:
        """Take the body of a datagram. Raises ProtocolError for one that is to be counted and does nothing."""
        if kind is Type.END:
            self.is_over = True
            return
        said = decode_body(kind, body)
        self._heard_at = now
        if isinstance(said, Segment):
            self._receiver.receive(said)
        elif isinstance(said, Acknowledgement):
            self._sender.receive(said, now)
        else:
            self._receiver.pinged(said)

    def next_timer(self) -> float:
        """Return when to call `handle_timer`, unless something comes before."""
        if self.is_over:
            return math.inf
        ask_at = max(self._heard_at + _KEEPALIVE, self._asked_at + _KEEPALIVE / 2)
        return min(self._sender.next_timer(), ask_at, self._heard_at + DEAD_AFTER, self._closes_at)

    def handle_timer(self, now: float) -> None:
        """Do what is due by now."""
        self._sender.handle_timer(now)

    def datagrams_to_send(self, now: float) -> Iterator[bytes]:
        """Yield the datagrams that are to leave now."""
        if self.is_over:
            return
        acknowledgement = self._receiver.acknowledgement()
        if acknowledgement is not None:
            yield self._heads[Type.ACK] + acknowledgement.encode()
        for segment in self._sender.segments_to_send(now):
            yield self._heads[Type.DATA] + segment.encode()
        if self._must_ask(now):
            self._asked_at = now
            yield self._heads[Type.PING] + encode_ping(self._sender.ping(now))
        is_closed = self._closes_at < math.inf and self._sender.is_done
        if is_closed or now >= min(self._closes_at, self._heard_at + DEAD_AFTER):
            self.is_over = True
            yield self._heads[Type.END]

    def _must_ask(self, now: float) -> bool:
        is_silent = now >= max(self._heard_at + _KEEPALIVE, self._asked_at + _KEEPALIVE / 2)
        return is_silent or self._sender.is_asking
