"""How many segments may be under way: NewReno as in RFC 9002, 7 and appendix B, counted in segments; and its pacing.

Radio links lose a datagram now and then, however little is sent, and NewReno crawls there. So a loss counts as
congestion only when datagrams wait in a queue too, or when more than `BEARABLE_LOSS` is lost, as with BBR
(draft-ietf-ccwg-bbr).
"""

from __future__ import annotations

import math

FIRST_WINDOW = 10.0
"""Segments sent before the first acknowledgement (RFC 6928)."""

_LEAST_WINDOW = 2.0
_AFTER_LOSS = 0.5
"""The share of the window that is left after a loss. Raising it recovers sooner, and at the cost of TCP beside us."""

BEARABLE_LOSS = 0.02
"""The share of segments that may be lost without a queue before the window shrinks (`BBR.LossThresh`). Raising it is
faster on bad links, and takes more from others where a router polices instead of queueing."""

_MOST_FORGIVEN = 4.0
"""Losses in a row that are not taken for congestion, after as many segments as `BEARABLE_LOSS` asks for."""

BURST = 10.0
"""Segments that may leave at once (RFC 9002, 7.7). Raising it overflows the buffers of small routers and of the peer's
socket, which holds about 90 by default."""

_HEADWAY = 1.25
"""By how much pacing is faster than the window needs, so that it never is what limits (RFC 9002, 7.7)."""


class Congestion:
    """The congestion window of one path."""

    def __init__(self) -> None:
        self.window = FIRST_WINDOW
        self._threshold = math.inf
        self._recovering_since = -math.inf
        self._forgivable = 1.0
        self._blamed, self._before = 0, (self.window, self._threshold)  # losses of this recovery; what was before it

    def acknowledged(self, sent_at: float, *, has_queue: bool) -> None:
        """Grow for a segment that arrived: by one in slow start, which a queue ends, later by one each round trip."""
        self._forgivable = min(_MOST_FORGIVEN, self._forgivable + BEARABLE_LOSS)
        if has_queue:
            self._threshold = min(self._threshold, self.window)
        if sent_at > self._recovering_since:
            self.window += 1 if self.window < self._threshold else 1 / self.window

    def lost(self, sent_at: float, now: float, *, has_queue: bool) -> None:
        """Shrink for a lost segment, once for all that were under way together."""
        if sent_at <= self._recovering_since:
            self._blamed += 1
        elif self._forgivable >= 1 and not has_queue:
            self._forgivable -= 1
        else:
            self._blamed, self._before = 1, (self.window, self._threshold)
            self._recovering_since = now
            self.window = self._threshold = max(_LEAST_WINDOW, self.window * _AFTER_LOSS)

    def found(self) -> None:
        """Take a loss back: the segment has only been overtaken (RFC 4015)."""
        if self._blamed == 1:
            self.window, self._threshold = max(self.window, self._before[0]), self._before[1]
        self._blamed = max(0, self._blamed - 1)

    def collapsed(self) -> None:
        """Begin again, after so long without any acknowledgement that the path must be another (RFC 9002, 7.6)."""
        self._threshold = max(_LEAST_WINDOW, min(self._threshold, self.window * _AFTER_LOSS))
        self.window, self._recovering_since = _LEAST_WINDOW, -math.inf


class Pacer:
    """Spreads the segments of a window over the round trip, in bursts of `BURST` at most."""

    def __init__(self) -> None:
        self._interval, self._whole_at = 0.0, -math.inf  # the latter: when a whole burst may leave again

    def sent(self, now: float, window: float, round_trip: float) -> None:
        """Note that a segment left."""
        self._interval = round_trip / (window * _HEADWAY)
        self._whole_at = max(self._whole_at, now) + self._interval

    @property
    def opens_at(self) -> float:
        """When the next segment may leave."""
        return self._whole_at - (BURST - 1) * self._interval
