"""Measures the age of a node's cluster, without trusting a wall clock. No I/O.

A machine without a clock battery may create a cluster "years ago". So a lower bound comes only from the monotonic
clock: each node counts the time for which it has run the cluster. Only the node that created the cluster knows an upper
bound. That bound is exact until the node restarts, and comes from the wall clock afterwards.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import inf
from typing import Any

FIRST_SAVE = 3600.0
"""Seconds until the count is first saved; the interval then doubles. A restart loses the unsaved part. A lower value
lets a young cluster prove its age after a power cut, but wears flash memory."""

LONGEST_SAVE = 8 * 3600.0
"""The longest interval between two saves, in seconds."""

CLOCK_STEP = 60.0
"""Seconds by which the wall clock must differ from the count to be taken as set, or as wrong."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Uptime:
    """The seconds for which this machine has run a cluster, as last saved."""

    cluster_id: str
    seconds: float = 0.0
    created: float | None = None  # Unix time; None unless this machine created the cluster, and recorded that

    @property
    def save_interval(self) -> float:
        """The seconds from this save to the next."""
        return min(max(self.seconds, FIRST_SAVE), LONGEST_SAVE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Age:
    """The age of a cluster in seconds, as one of its nodes knows it."""

    at_least: float
    estimate: float | None = None  # only from the node that created the cluster

    def encode(self) -> list[int | None]:
        return [int(self.at_least), None if self.estimate is None else int(self.estimate)]

    @classmethod
    def decode(cls, content: Any) -> Age:
        """Decode an age from a ledger value. Raises ValueError or TypeError."""
        at_least, estimate = content
        numbers = [at_least] if estimate is None else [at_least, estimate]
        if not all(type(each) is int and each >= 0 for each in numbers):
            raise ValueError("the age of a cluster must be a whole number of seconds")
        return cls(at_least=at_least, estimate=estimate)


@dataclass(frozen=True, slots=True, kw_only=True)
class Stopwatch:
    """Continues the saved uptime in this process."""

    saved: Uptime
    zero: float  # the monotonic time at which the count was 0
    slept: float = 0.0  # the seconds of suspend that `zero` accounts for
    is_exact: bool = False  # it has counted every second since the cluster was created

    @property
    def save_at(self) -> float:
        """The monotonic time of the next save."""
        return self.zero + self.saved.seconds + self.saved.save_interval

    def advanced(self, now: float, unix_now: float, slept: float) -> Stopwatch:
        """Return the stopwatch with the uptime that should be on disk now."""
        saved = self.saved
        zero = self.zero - (slept - self.slept)
        if now >= self.save_at:
            saved = replace(saved, seconds=now - zero)
        created = unix_now - (now - zero)
        if self.is_exact and saved.created is not None and abs(created - saved.created) > CLOCK_STEP:
            saved = replace(saved, created=created)
        return Stopwatch(saved=saved, zero=zero, slept=slept, is_exact=self.is_exact)

    def age(self, now: float, unix_now: float) -> Age:
        """Return the cluster's age. It has no estimate if the wall clock contradicts the count."""
        counted = now - self.zero
        if self.is_exact:
            return Age(at_least=counted, estimate=counted)
        created = self.saved.created
        if created is None or unix_now - created < counted - CLOCK_STEP:
            return Age(at_least=counted)
        return Age(at_least=counted, estimate=max(counted, unix_now - created))

    def at_most(self, now: float, unix_now: float) -> float:
        """Return an upper bound of the cluster's age, which is infinite if this node cannot tell."""
        estimate = self.age(now, unix_now).estimate
        if estimate is None:
            return inf
        # A clock that starts at the same date after each boot hides the time that was not saved.
        return estimate if self.is_exact else estimate + self.saved.save_interval
