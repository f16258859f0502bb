"""Decides which backups a copy outside the cluster keeps. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from kairos_sdk.retention import HOUR, RetentionSettings, first_of_each_period


def retained[T](newest_first: Sequence[T], time_of: Callable[[T], float], retention: RetentionSettings) -> list[T]:
    """Return the newest backup, and the last of each day, week and month, in the given order.

    `time_of` gives a Unix time. The caller decides the order, because after a wrong clock the newest backup need not
    have the latest time. The copy keeps no hourly backups, since its space costs money.
    """
    positions = range(len(newest_first))
    kept = set(positions[:1])
    for length, count in retention.periods.items():
        if length != HOUR:
            last = first_of_each_period(positions, lambda position: time_of(newest_first[position]), length)
            kept.update(list(last.values())[:count])
    return [newest_first[position] for position in sorted(kept)]
