"""Decides which backups a copy outside the cluster keeps. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from kairos_sdk.retention import HOUR, RetentionSettings, first_of_each_period


@dataclass(frozen=True, slots=True)
class CopyRetention:
    """The settings that keep backups in a copy. Its index has them too, because a writer may have older ones."""

    counts: RetentionSettings = field(default_factory=RetentionSettings)
    keep_all: bool = False

    def to_json(self) -> dict[str, int]:
        """Return the settings in JSON types."""
        return {**asdict(self.counts), "keep_all": self.keep_all}

    def at_least(self, stored: Any, *, once_had: CopyRetention | None = None) -> CopyRetention:
        """Return these settings with each higher value in `stored`, which is an untrusted result of `to_json`.

        A value that this machine `once_had` is left out, because then the user has lowered it.
        """
        values = self.to_json()
        known = once_had.to_json() if once_had else values
        for name, value in stored.items() if isinstance(stored, dict) else ():
            if name in values and isinstance(value, int) and value > max(known[name], values[name]):
                values[name] = value
        keep_all = bool(values.pop("keep_all"))
        return CopyRetention(RetentionSettings(**values), keep_all)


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
