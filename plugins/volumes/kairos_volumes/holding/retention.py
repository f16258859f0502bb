"""Decides which backups of one volume a holder keeps. No I/O.

A node that is compromised can send any number of backups, with any time in them. So only the holder's own clock counts,
and the *first* backup of each hour, day and week stays: later ones cannot take its place.
"""

from __future__ import annotations

from collections.abc import Sequence

HOUR, DAY, WEEK = 3600, 86400, 7 * 86400

RECENT = 24
"""The number of the latest backups that are kept."""

PERIODS = {HOUR: 24, DAY: 7, WEEK: 4}
"""For each length of time, the number of the latest such periods whose first backup is kept."""

MAX_AGE = 5 * WEEK
"""Seconds after which only the latest backup is kept, for example because the claim was deleted or has moved."""


def retained(arrivals: Sequence[float], unix_now: float) -> set[int]:
    """Return the positions of the backups to keep. `arrivals` are their times of arrival, in the order of arrival."""
    positions = range(len(arrivals))
    kept = set(positions[-RECENT:])
    for length, count in PERIODS.items():
        first: dict[float, int] = {}
        for position in positions:
            first.setdefault(arrivals[position] // length, position)
        kept.update(list(first.values())[-count:])
    return {position for position in kept if unix_now - arrivals[position] < MAX_AGE or position == positions[-1]}
