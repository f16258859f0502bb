"""Decides which backups a copy outside the cluster keeps. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

DAILY = 7
"""The last backup of each of this many days is kept. Only days that have a backup count."""

WEEKLY = 4
"""The last backup of each of this many weeks is kept. Only weeks that have a backup count."""

_DAY = 86400
_WEEK = 7 * _DAY

T = TypeVar("T")


def retained(newest_first: Sequence[T], time_of: Callable[[T], float]) -> list[T]:
    """Return the newest backup, the daily and the weekly ones, in the given order. `time_of` gives a Unix time.

    Only newer backups make a backup expire, never the passing of time. The caller decides the order, because after a
    wrong clock the newest backup need not have the latest time.
    """
    kept: set[int] = set()
    for length, count in ((_DAY, DAILY), (_WEEK, WEEKLY)):
        last_of_period: dict[float, int] = {}
        for position, backup in enumerate(newest_first):
            last_of_period.setdefault(time_of(backup) // length, position)
        kept.update(list(last_of_period.values())[:count])
    return [newest_first[position] for position in sorted(kept)]
