"""Remembers when problems began and ended, for the text of a message. No decision depends on it. No I/O.

A sender's entry has the list `since`, with the Unix time for each row of `open`, or 0. So the times outlast a restart.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from kairos_notify.problems import Key
from kairos_notify.records import Record, Told, read_record, whole_number
from kairos_notify.tracker import Track


class Period(NamedTuple):
    """The Unix times at which a problem was first seen, and first found gone. 0 is unknown."""

    began: int = 0
    ended: int = 0


class Periods:
    """The periods of the problems that one sender tracks."""

    def __init__(self) -> None:
        self.known: dict[Key, Period] = {}
        self._first_seen: dict[Key, int] = {}  # a track outlasts the pauses of a problem that keeps coming back

    def observe(self, tracks: Mapping[Key, Track], told: Iterable[Told], unix_now: int) -> None:
        """Take in the tracks after a sample."""
        reported = {each.problem.key for each in told}
        self._first_seen = {key: self._first_seen.get(key, unix_now) for key in tracks}
        known = {}
        for key, track in tracks.items():
            began = self.known.get(key, Period()).began
            if key not in reported:
                began = self._first_seen[key] if track.is_flapping else unix_now - int(track.bad)
            known[key] = Period(began, unix_now - int(track.good) if track.good else 0)
        self.known = known

    def follow(self, record: Record, entries: Iterable[Mapping[str, Any]]) -> None:
        """Take the earliest times from the senders' entries. An outdated entry may be about an earlier outage."""
        for entry in entries:
            times = entry.get("since")
            if not isinstance(times, list) or entry.get("versions") != record.versions:
                continue
            for told, began in zip(read_record(entry).open, map(whole_number, times), strict=False):
                own = self.known.get(told.problem.key, Period())
                if began and (not own.began or began < own.began):
                    self.known[told.problem.key] = own._replace(began=began)

    def since(self, record: Record) -> list[int]:
        """Return the list for this sender's entry."""
        return [self.known.get(each.problem.key, Period()).began for each in record.open]
