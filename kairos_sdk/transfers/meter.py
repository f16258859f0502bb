"""Describes a running transfer: how much has arrived, its rate, and the time left."""

from __future__ import annotations

import math
import time
from collections import deque

from kairos_sdk.text import format_size

__all__ = ["TransferMeter"]

WAITING = "waiting for the connection"
"""The progress text during an outage."""

REFRESH = 5.0
"""Seconds for which a description stays the same. Commands print each new one, and agents may publish it."""

SAMPLES = 12
"""Changes of the amount over which the rate is averaged. A higher value follows a new speed later."""

SILENCE = 30.0
"""Seconds without new bytes after which the last rate is no longer shown."""


class TransferMeter:
    """Turns the readings of one transfer into text. Call `describe` as often as you like."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque(maxlen=SAMPLES)
        self._text = ""
        self._refresh_at = -math.inf

    def describe(self, done: int, total: int = 0, *, is_waiting: bool = False) -> str:
        """Return a text such as "20.0 MB of 200.0 MB, 1.2 MB/s, 3 min left".

        `done` and `total` are bytes, and a total of 0 is unknown. Set `is_waiting` while the other end is unreachable.
        """
        amount = f"{format_size(done)} of {format_size(total)}" if total else format_size(done)
        now = time.monotonic()
        if is_waiting:
            self._samples.clear()  # the outage says nothing about the speed after it
            self._refresh_at = now
            return f"{amount}, {WAITING}" if done or total else WAITING
        if now >= self._refresh_at:
            self._refresh_at = now + REFRESH
            parts = [amount]
            if rate := self._measure(done, now):
                parts.append(f"{format_size(round(rate))}/s")
                if done < total:
                    parts.append(f"{_format_duration((total - done) / rate)} left")
            self._text = ", ".join(parts)
        return self._text

    def _measure(self, done: int, now: float) -> float:
        """Add a reading, and return the bytes per second, or 0 if they are not known."""
        samples = self._samples
        if samples and done < samples[-1][1]:
            samples.clear()
        if not samples or done > samples[-1][1]:
            samples.append((now, done))
        first_at, first = samples[0]
        last_at, last = samples[-1]
        if last == first or now - last_at >= SILENCE:
            return 0.0
        return (last - first) / (last_at - first_at)


def _format_duration(seconds: float) -> str:
    if seconds < 90:
        return f"{math.ceil(seconds)} s"
    if seconds < 2 * 3600:
        return f"{seconds / 60:.0f} min"
    if seconds < 2 * 86400:
        return f"{seconds / 3600:.0f} h"
    return f"{seconds / 86400:.0f} days"
