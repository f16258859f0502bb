"""A hybrid logical clock. Each timestamp has 48 bits for milliseconds and 16 bits for a counter.

Source: Kulkarni et al. 2014, "Logical Physical Clocks". A value never goes back, stays near the wall clock, and
orders what one node wrote after it saw something else, even where the wall clocks disagree.
"""

from __future__ import annotations

MAX_AHEAD = 600.0
"""Seconds that an entry may be dated in the future and still be accepted and visible. A higher limit lets a wrong clock
win for longer; a lower one rejects the entries of machines with slightly wrong clocks."""


class HybridClock:
    """Generates increasing 64-bit timestamps for the entries that this node writes."""

    def __init__(self) -> None:
        self._last = 0

    def tick(self, unix_now: float) -> int:
        """Return a timestamp later than every one generated or observed before.

        Exception: if the wall clock was set back by more than MAX_AHEAD, restart from it, because peers would reject
        later timestamps.
        """
        is_ahead = self._last > stamp(unix_now + MAX_AHEAD)
        self._last = stamp(unix_now) if is_ahead else max(self._last + 1, stamp(unix_now))
        return self._last

    def observe(self, hlc: int, unix_now: float) -> None:
        """Advance the clock to a peer's timestamp. Ignore timestamps far in the future, which a wrong clock causes."""
        if hlc <= stamp(unix_now + MAX_AHEAD):
            self._last = max(self._last, hlc)


def stamp(unix_time: float) -> int:
    """Return the lowest hybrid timestamp of a wall time (seconds)."""
    return max(0, int(unix_time * 1000)) << 16


def unix_time(hlc: int) -> float:
    """Return the wall time (seconds) of a hybrid timestamp."""
    return (hlc >> 16) / 1000
