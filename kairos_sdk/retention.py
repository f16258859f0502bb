"""The section `p2p.retention`, and the rules that all kinds of backups share. No I/O.

The words are those of `restic forget`. As there, only periods that have a backup count. So only newer backups make a
backup expire, never the passing of time.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence

from kairos_core.settings import Settings, setting

SECTION = "p2p.retention"

HOUR = 3600
DAY = 24 * HOUR
WEEK = 7 * DAY
MONTH = 30 * DAY
"""Stands for a calendar month in `period_of`."""

MANUAL_DAYS = 30
"""Days for which a backup stays that a command has asked for."""

MAX_MANUAL = 100
"""The number of such backups beyond which only the first of each day stays, so that a script cannot fill the disks."""


class RetentionSettings(Settings):
    """The section `p2p.retention`."""

    hourly: int = setting(
        default=24, ge=1, le=168, description="Keep this many of the newest backups, and one for as many hours."
    )
    daily: int = setting(default=7, ge=0, le=366, description="Keep one backup for each of this many days.")
    weekly: int = setting(default=4, ge=0, le=104, description="Keep one backup for each of this many weeks.")
    monthly: int = setting(default=0, ge=0, le=120, description="Keep one backup for each of this many months.")

    @property
    def periods(self) -> Mapping[int, int]:
        """For each length of time, the number of the latest such periods that keep a backup."""
        counts = {HOUR: self.hourly, DAY: self.daily, WEEK: self.weekly, MONTH: self.monthly}
        return {length: count for length, count in counts.items() if count}


def period_of(unix_time: float, length: int) -> float:
    """Return the number of the hour, day, week or month that contains a time, in UTC."""
    if length != MONTH:
        return unix_time // length
    date = time.gmtime(min(max(unix_time, 0), 1 << 34))  # Windows refuses other times
    return 12 * date.tm_year + date.tm_mon


def first_of_each_period[T](backups: Iterable[T], time_of: Callable[[T], float], length: int) -> dict[float, T]:
    """Return the backup that comes first in the given order, for each period, in that order."""
    first: dict[float, T] = {}
    for backup in backups:
        first.setdefault(period_of(time_of(backup), length), backup)
    return first


def kept_manual[T](oldest_first: Sequence[T], time_of: Callable[[T], float], unix_now: float) -> list[T]:
    """Return those of some manual backups that have not expired."""
    young = [each for each in oldest_first if unix_now - time_of(each) <= MANUAL_DAYS * DAY]
    daily = list(first_of_each_period(young, time_of, DAY).values())
    return [*daily[-MANUAL_DAYS - 1 :], *young[-MAX_MANUAL:]]
