"""When a machine's certificates expire, as its inventory publishes it. No I/O. Times are Unix time."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

LATE = 3 / 8
"""The remaining part of the window at which a missing renewal is a problem: 30 of 80 days."""

RENEWAL_TIME = 600
"""Seconds after its planned start in which a renewal counts as being on time."""

LATEST = 253402300799
"""The end of the year 9999, the latest time in a certificate."""


@dataclass(frozen=True, slots=True)
class Expiry:
    """A machine's earliest certificate expiry (`ends`), renewal time (`due`) and CA expiry (`authority`).

    A value is 0 if the machine has no such certificate. `is_automatic` is False if it refuses renewals. `planned` is
    the time at which a pending renewal starts, or 0.
    """

    ends: int = 0
    due: int = 0
    authority: int = 0
    is_automatic: bool = True
    planned: int = 0

    def renews_at(self, share: float) -> float:
        """Return the time at which to renew the certificates, in the first half of the renewal period.

        `share` (0 to 1) selects the point in that half, so that workers renew at different times.
        """
        return self.due + share * (self.ends - self.due) / 2

    def is_late(self, now: float) -> bool:
        """Return True if the certificates should have been renewed by now."""
        return self.ends > 0 and now >= self.ends - LATE * (self.ends - self.due)

    def is_renewal_planned(self, now: float) -> bool:
        """Return True if the machine is waiting for the planned time of its renewal, or has just started to renew."""
        return self.planned > 0 and now < self.planned + RENEWAL_TIME


def read_expiry(value: Any) -> Expiry | None:
    """Parse the certificates in a peer's inventory. Return None if they are missing or invalid."""
    if not isinstance(value, dict):
        return None
    times: list[Any] = [value.get(name) for name in ("ends", "due", "authority")] + [value.get("planned", 0)]
    if not all(type(each) is int and 0 <= each <= LATEST for each in times):
        return None
    return Expiry(times[0], times[1], times[2], value.get("is_automatic") is True, planned=times[3])
