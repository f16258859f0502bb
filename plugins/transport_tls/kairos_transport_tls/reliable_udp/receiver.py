"""Puts received segments in order, and builds their acknowledgements."""

from __future__ import annotations

from collections import deque

from kairos_core import Drop, ProtocolError
from kairos_transport_tls.drops import TlsDrop
from kairos_transport_tls.reliable_udp.wire import Acknowledgement, Segment

INITIAL_RECEIVE_WINDOW = 64
"""The initial receive window in segments (75 kB). Unauthenticated peers get no further, which bounds the memory they
can use."""

MAX_RECEIVE_WINDOW = 1024
"""The maximum receive window in segments (1.2 MB), and so the most data per round trip. Raising it speeds up
high-latency paths, and lets a peer use more of our memory."""


class Receiver:
    """The receiving half of a reliable UDP connection."""

    def __init__(self) -> None:
        self._expected = 0
        self._latest = 0
        self._limit = INITIAL_RECEIVE_WINDOW
        self._arrived = 0  # bit n: segment `expected + n`
        self._early: dict[int, bytes] = {}
        self._unread: deque[bytes] = deque()
        self._must_acknowledge = False

    def receive(self, segment: Segment) -> None:
        """Store a segment. If it is a duplicate or outside the window, schedule an ACK and raise ProtocolError."""
        self.pinged(segment.serial)
        ahead = segment.number - self._expected
        if ahead < 0 or segment.number in self._early:
            raise ProtocolError(Drop.REPLAYED, "received a duplicate segment")
        if segment.number >= self._limit:
            raise ProtocolError(TlsDrop.BEYOND_WINDOW)
        self._early[segment.number] = segment.data
        self._arrived |= 1 << ahead
        while self._arrived & 1:
            self._unread.append(self._early.pop(self._expected))
            self._expected += 1
            self._arrived >>= 1

    def pinged(self, serial: int) -> None:
        """Note that the datagram with this serial number has arrived and must be acknowledged."""
        self._latest = max(self._latest, serial)
        self._must_acknowledge = True

    @property
    def has_unread(self) -> bool:
        return bool(self._unread)

    def read(self, size: int) -> bytes:
        """Return received bytes, up to about `size`. Reading frees space in the receive window."""
        pieces = [self._unread.popleft()]
        size -= len(pieces[0])
        while self._unread and size > 0:
            pieces.append(self._unread.popleft())
            size -= len(pieces[-1])
        # A blocked sender needs a window update now. Otherwise the next acknowledgement is soon enough.
        self._must_acknowledge = self._must_acknowledge or self._window_end() - self._limit > MAX_RECEIVE_WINDOW // 2
        return b"".join(pieces)

    def _window_end(self) -> int:
        # The window starts small, so that a new connection is cheap. It grows with the data received, faster than the
        # congestion window can.
        return self._expected + min(MAX_RECEIVE_WINDOW, INITIAL_RECEIVE_WINDOW + self._expected) - len(self._unread)

    def acknowledgement(self) -> Acknowledgement | None:
        """Return the acknowledgement that is due, if any. Acknowledgements are never delayed."""
        if not self._must_acknowledge:
            return None
        self._limit = max(self._limit, self._window_end())
        self._must_acknowledge = False
        return Acknowledgement(self._latest, self._expected, self._limit, self._arrived)
