"""Detects that the router has restarted and lost its port mappings, by comparing its uptime with our clock. No I/O."""

from __future__ import annotations


class EpochClock:
    """Tracks the router's epoch time (seconds since its start) against our clock. Source: RFC 6887, section 8.5."""

    def __init__(self) -> None:
        self._last: tuple[int, float] | None = None

    def is_reset(self, epoch: int, now: float) -> bool:
        """Record the router uptime from a response. Return True if the router has restarted since its last response."""
        last, self._last = self._last, (epoch, now)
        if last is None:
            return False
        theirs, ours = epoch - last[0], now - last[1]
        # One second backwards can be rounding or reordered responses. The clock rates may differ by 1/16.
        return theirs < -1 or ours + 2 < theirs * 15 / 16 or theirs + 2 < ours * 15 / 16
