"""The sliding window by which a receiver recognises replayed counters of a session (RFC 4303, 3.4.3). No I/O."""

from __future__ import annotations

WINDOW_SIZE = 4032
"""Counters below the highest that the window covers; older ones are refused. Raising it tolerates more reordering. It
costs a byte for each 8 counters, and time where datagrams are lost or out of order."""
_MASK = (1 << WINDOW_SIZE) - 1


class ReplayWindow:
    """Detects replayed datagrams by accepting each nonce counter only once.

    Nearly all counters arrive in sequence. So the window stores the first and the highest counter of the latest
    sequence without a gap. The counters before it are bits of one integer, which is shifted when a gap appears.
    """

    __slots__ = ("_first", "_seen", "highest")

    def __init__(self) -> None:
        self._first = 0
        self.highest = -1
        """All counters from `_first` to `highest` were accepted. A caller that accepts `highest` + 1 may just set
        it."""
        self._seen = 0
        """Bit i is set if the counter `_first` - 1 - i was accepted."""

    def is_fresh(self, counter: int) -> bool:
        """Return True if a datagram with this counter would not be a replay.

        The counter is not marked as received, because the datagram is not authenticated yet.
        """
        if counter > self.highest:
            return True
        before = self._first - 1 - counter
        return before >= 0 and counter + WINDOW_SIZE > self.highest and not self._seen >> before & 1

    def accept(self, counter: int) -> bool:
        """Mark the counter of an authenticated datagram as received. Return False, and change nothing, for a replay."""
        ahead = counter - self.highest
        if ahead == 1:
            self.highest = counter
        elif ahead > 1:
            run = min(self.highest - self._first + 1, WINDOW_SIZE)
            seen = self._seen << run | (1 << run) - 1
            self._seen = seen << min(ahead - 1, WINDOW_SIZE) & _MASK
            self._first = self.highest = counter
        elif self.is_fresh(counter):
            self._seen |= 1 << (self._first - 1 - counter)
        else:
            return False
        return True

    def accept_all(self, first: int, count: int) -> None:
        """Mark `count` consecutive counters as received."""
        for counter in range(first, first + count):
            self.accept(counter)
