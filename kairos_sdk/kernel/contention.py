"""Detects that another program keeps undoing Kairos' network settings, and then repairs them less often. No I/O."""

from __future__ import annotations

TOLERATED = 4
"""How many repairs of one thing in a row happen without a pause. A network manager's restart causes two or three."""
LONGEST_PAUSE = 5.0
"""The longest pause between repairs, in seconds. It is also the longest outage after the other program has stopped."""
QUIET = 30.0
"""Seconds without a repair after which a conflict is over."""


class Contention:
    """Counts repeated repairs of each kernel network setting. `paused_until` is the earliest time for the next one."""

    def __init__(self) -> None:
        self.paused_until = 0.0
        self._repairs: dict[str, tuple[int, float]] = {}  # the count, and the time of the last one

    def note(self, subject: str, now: float) -> bool:
        """Record a repair of a network setting. Return True when the repairs first exceed the tolerated number."""
        self._repairs = {key: value for key, value in self._repairs.items() if now - value[1] < QUIET}
        count = self._repairs.get(subject, (0, now))[0] + 1
        self._repairs[subject] = count, now
        if count > TOLERATED:
            self.paused_until = now + min(LONGEST_PAUSE, 2.0 ** min(count - TOLERATED - 1, 16))
        return count == TOLERATED + 1

    def conflicts(self, now: float) -> list[str]:
        """Return the names of the kernel network settings that another program keeps changing."""
        return [key for key, (count, last) in self._repairs.items() if count > TOLERATED and now - last < QUIET]
