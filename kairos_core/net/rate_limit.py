"""A rate limiter with one token bucket for each key. The caller passes the time.

The VPN's data plane imports this module, so it must import nothing else from the core.
"""

from __future__ import annotations

from collections.abc import Hashable
from itertools import takewhile

MAX_BUCKETS = 4096
"""Buckets kept, to bound memory. Above this, the bucket that was charged longest ago is evicted and starts full again:
a peer that invents so many keys gains no more than these keys would have had anyway."""


class RateLimiter:
    """A token bucket for each key. It starts with `burst` tokens and gains `rate` per second, up to `burst`.

    For a single bucket, use the key None. Setting the clock back adds no tokens.
    """

    def __init__(self, rate: float, burst: float) -> None:
        self._rate = rate
        self._burst = burst
        self._buckets: dict[Hashable, tuple[float, float]] = {}  # (tokens left, time of the last charge)

    def allow(self, key: Hashable, now: float, amount: float = 1) -> bool:
        """Take `amount` tokens from the key's bucket and return True. If it has too few, take none and return False."""
        if allowed := self.has(key, amount, now):
            self.spend(key, amount, now)
        return allowed

    def has(self, key: Hashable, amount: float, now: float) -> bool:
        """Return True if the key's token bucket holds at least `amount` tokens. No tokens are taken."""
        left, then = self._buckets.get(key, (self._burst, now))
        return min(self._burst, left + self._rate * max(0.0, now - then)) >= amount

    def spend(self, key: Hashable, amount: float, now: float) -> float:
        """Take `amount` tokens, even if the bucket goes below zero. Return the seconds until it is back at zero."""
        bucket = self._buckets.pop(key, None)
        left, then = bucket or self._new_bucket(now)
        left = min(self._burst, left + self._rate * max(0.0, now - then)) - amount
        self._buckets[key] = (left, now)
        if left >= 0:
            return 0.0
        return -left / self._rate if self._rate else float("inf")

    def _new_bucket(self, now: float) -> tuple[float, float]:
        """Make room, and return a full bucket. The oldest buckets go if they are full again, which changes no answer.

        The search ends at the first bucket that stays, so a flood of new keys costs constant time for each.
        """
        for key in list(takewhile(lambda each: self.has(each, self._burst, now), self._buckets)):
            del self._buckets[key]
        if len(self._buckets) >= MAX_BUCKETS:
            del self._buckets[next(iter(self._buckets))]
        return self._burst, now
