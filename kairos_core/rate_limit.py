"""A rate limiter: one token bucket for each key. It has no clock of its own."""

from __future__ import annotations

from collections.abc import Hashable

MAX_BUCKETS = 4096
"""Buckets remembered, so that our memory stays bounded. A forgotten bucket is full again: a peer that invents so many
keys gains no more than these keys would have had anyway."""


class RateLimiter:
    """A bucket for each key: `burst` tokens at first, `rate` more each second, never over `burst`."""

    def __init__(self, rate: float, burst: float) -> None:
        self._rate, self._burst = rate, burst
        self._buckets: dict[Hashable, tuple[float, float]] = {}  # tokens left at a time (monotonic)

    def has(self, key: Hashable, amount: float, now: float) -> bool:
        """Say whether the bucket of a key holds `amount` tokens; takes none. A clock that was set back adds none."""
        left, then = self._buckets.get(key, (self._burst, now))
        return min(self._burst, left + self._rate * max(0.0, now - then)) >= amount

    def spend(self, key: Hashable, amount: float, now: float) -> None:
        """Take tokens from the bucket of a key; it may fall below zero."""
        left, then = self._buckets.pop(key, (self._burst, now))
        left = min(self._burst, left + self._rate * max(0.0, now - then))
        self._buckets[key] = (left - amount, now)
        if len(self._buckets) > MAX_BUCKETS:
            del self._buckets[next(iter(self._buckets))]
