"""Limits the speed of uploads, and tells the parent process that a transfer advances."""

from __future__ import annotations

import time
from collections.abc import Callable

REPORT_INTERVAL = 10.0
"""Seconds between two signs of progress."""


class Pacer:
    """Counts transferred bytes. `rate` is in bytes per second; 0 means no limit."""

    done = 0
    """The position in the current file."""
    total = 0
    """The size of that file, or 0 during other requests."""
    is_waiting = False
    """True from a failure of the connection until the next bytes."""

    def __init__(self, rate: float, report: Callable[[], None]) -> None:
        self._rate = rate
        self._report = report
        self._reported = time.monotonic()
        self._due = self._reported

    def start(self, total: int, done: int = 0) -> None:
        """Begin to count the bytes of another file."""
        self.total = total
        self.done = done
        self.is_waiting = False

    def advanced(self, size: int = 0) -> None:
        """Note progress that the limit does not apply to."""
        if size:
            self.done += size
            self.is_waiting = False
        if time.monotonic() - self._reported >= REPORT_INTERVAL:
            self._reported = time.monotonic()
            self._report()

    def sent(self, size: int) -> None:
        """Sleep for as long as these bytes take at the limit. A pause earns no credit, so no burst follows it."""
        self.advanced(size)
        if not self._rate:
            return
        self._due = max(self._due + size / self._rate, time.monotonic())
        self.pause(self._due - time.monotonic())

    def pause(self, seconds: float) -> None:
        """Sleep, without letting the parent process think that the transfer hangs."""
        while seconds > 0:
            time.sleep(min(seconds, REPORT_INTERVAL))
            seconds -= REPORT_INTERVAL
            self.advanced()
