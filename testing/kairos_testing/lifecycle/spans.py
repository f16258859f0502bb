"""Periods of Unix time. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple


class Span(NamedTuple):
    """The time from `start` to `end`."""

    start: float
    end: float

    @property
    def seconds(self) -> float:
        return self.end - self.start

    def overlap(self, others: Iterable[Span]) -> float:
        """Return the sum of the seconds that each of the others has in common with this span."""
        return sum(max(0.0, min(self.end, each.end) - max(self.start, each.start)) for each in others)

    def without(self, others: Iterable[Span]) -> list[Span]:
        """Return the parts of this span that none of the others covers."""
        parts = []
        start = self.start
        for each in sorted(others):
            if each.start > start:
                parts.append(Span(start, min(each.start, self.end)))
            start = max(start, each.end)
        parts.append(Span(start, self.end))
        return [each for each in parts if each.seconds > 0]
