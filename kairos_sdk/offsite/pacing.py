"""Limits the speed of uploads, and tells the parent process that a transfer advances."""

from __future__ import annotations

import time
from collections.abc import Callable

REPORT_INTERVAL = 10.0
"""Seconds between two signs of progress."""


class Pacer:
    """Counts transferred bytes. `rate` is in bytes per second; 0 means no limit."""

    def __init__(self, rate: float, report: Callable[[], None]) -> None:
        self._rate = rate
        self._report = report
        self._reported = time.monotonic()
        self._due = self._reported

    def advanced(self) -> None:
        """Note progress that the limit does not apply to."""
        if time.monotonic() - self._reported >= REPORT_INTERVAL:
            self._reported = time.monotonic()
            self._report()

    def sent(self, size: int) -> None:
        """Sleep for as long as these bytes take at the limit. A pause earns no credit, so no burst follows it."""
        self.advanced()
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
