"""Puts the segments of a peer in order, and says what has come."""

from __future__ import annotations

from collections import deque

from kairos_core import Drop, ProtocolError
from kairos_transport_tls.drops import TlsDrop
from kairos_transport_tls.reliable_udp.wire import Acknowledgement, Segment

FIRST_ROOM = 64
"""Segments that a peer may send before any was read: 75 kB. Stops strangers, who come no further, from filling our
memory."""

MAX_ROOM = 1024
"""Segments that wait for their reader, or for one before them: 1.2 MB. Raising it lets a long path carry more, which is
this much in each round trip, and a peer hold more of our memory."""


class Receiver:
    """The receiving half of a pipe."""

    def __init__(self) -> None:
        self._expected, self._latest, self._limit = 0, 0, FIRST_ROOM
        self._arrived = 0  # bit n: segment `expected + n`
        self._early: dict[int, bytes] = {}
        self._unread: deque[bytes] = deque()
        self._owes = False

    def receive(self, segment: Segment) -> None:
        """Take a segment. Raises ProtocolError (replayed, beyond_window); the peer is to be answered even then."""
        self.pinged(segment.serial)
        ahead = segment.number - self._expected
        if ahead < 0 or segment.number in self._early:
            raise ProtocolError(Drop.REPLAYED, "a segment")
        if segment.number >= self._limit:
            raise ProtocolError(TlsDrop.BEYOND_WINDOW)
        self._early[segment.number] = segment.data
        self._arrived |= 1 << ahead
        while self._arrived & 1:
            self._unread.append(self._early.pop(self._expected))
            self._expected += 1
            self._arrived >>= 1

    def pinged(self, serial: int) -> None:
        """Note a datagram that is to be acknowledged."""
        self._latest, self._owes = max(self._latest, serial), True

    @property
    def has_unread(self) -> bool:
        """Say whether there is something to read."""
        return bool(self._unread)

    def read(self, size: int) -> bytes:
        """Return the next bytes, about `size` at most, and make room for others."""
        pieces = [self._unread.popleft()]
        size -= len(pieces[0])
        while self._unread and size > 0:
            pieces.append(self._unread.popleft())
            size -= len(pieces[-1])
        # A sender that had to stop waits for this word. Else the next acknowledgement is soon enough.
        self._owes = self._owes or self._room_ends() - self._limit > MAX_ROOM // 2
        return b"".join(pieces)

    def _room_ends(self) -> int:
        # Room grows with what was taken, faster than the congestion window can: a mere connection is worth little.
        return self._expected + min(MAX_ROOM, FIRST_ROOM + self._expected) - len(self._unread)

    def acknowledgement(self) -> Acknowledgement | None:
        """Return what the peer is to be told now, if anything. What is due is sent at once: nothing is delayed."""
        if not self._owes:
            return None
        self._owes, self._limit = False, max(self._limit, self._room_ends())
        return Acknowledgement(self._latest, self._expected, self._limit, self._arrived)
