"""Congestion control and pacing: NewReno as in RFC 9002, section 7 and appendix B, counted in segments.

Wireless links lose datagrams at random, which makes NewReno very slow. So, as in BBR (draft-ietf-ccwg-bbr), a loss
counts as congestion only if there is also queueing delay, or the loss rate exceeds `TOLERATED_LOSS`.
"""

from __future__ import annotations

import math

FIRST_WINDOW = 10.0
"""Segments sent before the first acknowledgement (RFC 6928)."""

_LEAST_WINDOW = 2.0
_AFTER_LOSS = 0.5
"""The fraction of the window that remains after a loss. Raising it recovers sooner, at the cost of competing TCP flows.
"""

TOLERATED_LOSS = 0.02
"""The loss rate that does not shrink the window if there is no queueing delay (`BBR.LossThresh`). Raising it is faster
on lossy links, but less fair where a router polices instead of queueing."""

_MAX_IGNORED_LOSSES = 4.0
"""Maximum consecutive losses that do not count as congestion. Each acknowledged segment earns `TOLERATED_LOSS` of one.
"""

_GROWTH_PERIOD = 0.05
"""After slow start, the window grows by a segment each round trip, or in this many seconds if that is sooner. As with
CUBIC (RFC 9438), a satellite link or a buffer that another upload has filled then does not slow the growth."""

_MAX_GROWTH = 0.5
"""Segments for each acknowledged one, so that this growth stays below that of slow start."""

BURST = 10.0
"""Maximum segments sent in one burst (RFC 9002, 7.7). Raising it overflows the buffers of small routers and of the
peer's socket, which holds about 90 by default."""

_PACING_GAIN = 1.25
"""The factor by which pacing exceeds the window's rate, so that pacing never limits throughput (RFC 9002, 7.7)."""


class Congestion:
    """The congestion window of one path."""

    def __init__(self) -> None:
        self.window = FIRST_WINDOW
        self._threshold = math.inf
        self._recovering_since = -math.inf
        self._ignorable_losses = 1.0
        self._losses = 0  # in this recovery
        self._before = (self.window, self._threshold)  # the state before this recovery

    def acknowledged(self, sent_at: float, *, has_queue: bool, round_trip: float = 0.0) -> None:
        """Grow the congestion window by one segment per ACK, or more slowly once loss or queueing has appeared."""
        self._ignorable_losses = min(_MAX_IGNORED_LOSSES, self._ignorable_losses + TOLERATED_LOSS)
        if has_queue:
            self._threshold = min(self._threshold, self.window)
        if sent_at > self._recovering_since:
            per_round_trip = max(1.0, round_trip / _GROWTH_PERIOD)
            self.window += 1 if self.window < self._threshold else min(per_round_trip / self.window, _MAX_GROWTH)

    def lost(self, sent_at: float, now: float, *, has_queue: bool) -> None:
        """Shrink the congestion window after a loss. Segments that were in flight together count as a single loss."""
        if sent_at <= self._recovering_since:
            self._losses += 1
        elif self._ignorable_losses >= 1 and not has_queue:
            self._ignorable_losses -= 1
        else:
            self._losses = 1
            self._before = (self.window, self._threshold)
            self._recovering_since = now
            self.window = self._threshold = max(_LEAST_WINDOW, self.window * _AFTER_LOSS)

    def found(self) -> None:
        """Undo the reduction of the congestion window when a segment was only reordered, not lost (RFC 4015)."""
        if self._losses == 1:
            self.window = max(self.window, self._before[0])
            self._threshold = self._before[1]
        self._losses = max(0, self._losses - 1)

    def collapsed(self) -> None:
        """Reset the congestion window after a long time without any ACK (persistent congestion; RFC 9002, 7.6)."""
        self._threshold = max(_LEAST_WINDOW, min(self._threshold, self.window * _AFTER_LOSS))
        self.window = _LEAST_WINDOW
        self._recovering_since = -math.inf


class Pacer:
    """Spreads the segments of a congestion window over one round trip, in bursts of at most `BURST` segments."""

    def __init__(self) -> None:
        self._interval = 0.0
        self._whole_at = -math.inf  # when a full burst may be sent again

    def sent(self, now: float, window: float, round_trip: float) -> None:
        """Record that a segment was sent."""
        self._interval = round_trip / (window * _PACING_GAIN)
        self._whole_at = max(self._whole_at, now) + self._interval

    @property
    def opens_at(self) -> float:
        """The earliest time at which the next segment may be sent."""
        return self._whole_at - (BURST - 1) * self._interval
