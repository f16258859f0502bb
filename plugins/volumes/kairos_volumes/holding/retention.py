"""Decides which backups a holder keeps. No I/O.

Backups expire by count, and never by age. So neither a long absence nor a wrong clock deletes any.

A node that is compromised can send any number of backups, with any time in them. So the *first* backup of each hour,
day, week and month stays: later ones cannot take its place. The holder's clock and the node's each choose their own, so
one right clock is enough.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple

from kairos_sdk.retention import DAY, HOUR, RetentionSettings, first_of_each_period, kept_manual
from kairos_volumes.record import Record, has_shrunk, latest_date

BREAKS = 3
"""The number of the latest breaks in the data whose preceding backups are kept. Each may cost a volume's size."""

PROTECTED = math.inf
"""The worth of a backup that only `kairos volume forget` deletes."""

MAX_PLACE = 1 << 36
"""The latest place that another holder may give a copy. It is above any time in a record."""

CLOCK_SLACK = HOUR
"""Seconds by which a holder's clock may be ahead of the operator's, so that `forget` still deletes a new backup."""

FAR_FUTURE = 365 * DAY
"""Seconds by which a time must be ahead to count as false. Otherwise, such a backup could never be forgotten."""

_CLOCKS = (attrgetter("arrival"), attrgetter("time"))


class Series(NamedTuple):
    """Names the backups that one machine (a peer ID) has made of one claim."""

    author: str
    uid: str
    claim: str

    @staticmethod
    def of(record: Record) -> Series:
        """Return the series of a backup."""
        return Series(str(record.author), record.uid, record.claim)


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """What a holder remembers of a backup. Most fields are those of its `Record`."""

    digest: str
    group: str
    time: int
    size: int
    directory: str
    is_good: bool
    is_complete: bool
    names: tuple[str, ...]
    """The IDs of the earlier backups that its node wants to be kept."""
    arrival: float
    """The Unix time at which its first holder got it."""
    place: int
    """Orders a series. This is `time`, unless the node's clock has gone back."""
    source: str = ""
    """The holder from which it was copied, or empty if its node has sent it."""
    is_damaged: bool = False
    clock: int = 0
    is_manual: bool = False
    """True if a command has asked for it."""

    @staticmethod
    def of(record: Record, arrival: float, place: int, source: str = "") -> Entry:
        """Describe a backup."""
        return Entry(
            digest=record.digest,
            group=record.group,
            time=record.time,
            clock=record.clock,
            is_manual=bool(record.order),
            size=record.size,
            directory=record.directory,
            is_good=record.is_good,
            is_complete=not record.missing,
            names=tuple(filter(None, (record.last_good, record.before_break))),
            arrival=arrival,
            place=place,
            source=source,
        )

    @property
    def id(self) -> str:
        """The same as `Record.id`."""
        return self.group or self.digest[:8]


Histories = Mapping[Series, Sequence[Entry]]
"""The backups of each series, as `in_order` returns them."""


def in_order(entries: Iterable[Entry]) -> list[Entry]:
    """Sort the backups of a series, the oldest first."""
    return sorted(entries, key=lambda each: (each.place, each.time, each.digest))


def next_place(history: Sequence[Entry], time: int) -> int:
    """Return the place of a backup that its node sends now."""
    return max(time, history[-1].place + 1) if history else time


def retained(histories: Histories, retention: RetentionSettings, retired: Collection[Series] = ()) -> dict[str, float]:
    """Return the worth of each backup to keep, by digest: `PROTECTED`, the period that it stands for, or 0.

    `histories` must include all series that share a claim or a group. A `retired` one keeps only what is protected.
    """
    worth: dict[str, float] = {}
    for series, history in histories.items():
        for view in _views(history):
            if series not in retired:
                for entry, period in _by_count(view, retention):
                    worth[entry.digest] = max(period, worth.get(entry.digest, 0))
            worth |= {entry.digest: PROTECTED for entry in _protected(view)}
    worth |= {entry.digest: PROTECTED for entry in _named(histories)}
    for group in groups(histories).values():
        if kept := [worth[entry.digest] for entry in group.values() if entry.digest in worth]:
            worth |= {entry.digest: max(kept) for entry in group.values()}
    return worth


def groups(histories: Histories) -> dict[tuple[str, str], dict[Series, Entry]]:
    """Return the backups that are from one moment, by author and ID. A series cannot add a second one to a group."""
    found: dict[tuple[str, str], dict[Series, Entry]] = {}
    for series, history in histories.items():
        for entry in history:
            if entry.group:
                found.setdefault((series.author, entry.group), {}).setdefault(series, entry)
    return found


def latest(histories: Histories) -> Iterator[tuple[Series, Entry]]:
    """Yield the latest backup of each series of a claim, its latest good one, and those that the latest names."""
    named = set(_named(histories))
    for series, history in histories.items():
        good = [entry for entry in history if entry.is_good]
        wanted = {*history[-1:], *good[-1:], *named}
        yield from ((series, entry) for entry in history if entry in wanted)


def is_forgotten(entry: Entry, before: float, unix_now: float) -> bool:
    """Return True if an order to forget the backups from `before` a time means this one. Both clocks must agree."""
    return are_before(
        [latest_date(entry.time, entry.clock, before, unix_now), entry.arrival - CLOCK_SLACK], before, unix_now
    )


def are_before(times: Sequence[float], before: float, unix_now: float) -> bool:
    """Return True if no believable time among those of a backup is after `before`."""
    if unix_now >= before:  # otherwise this clock is behind, and cannot tell what the future is
        times = [time for time in times if time < unix_now + FAR_FUTURE]
    return bool(times) and max(times) <= before


def _views(history: Sequence[Entry]) -> Iterator[list[Entry]]:
    """Yield the node's own backups, alone and together with the copies from each holder.

    Another holder may lie about a copy's age. Its copies must not displace what has come from elsewhere.
    """
    for source in {"", *(entry.source for entry in history)}:
        if view := [entry for entry in history if entry.source in ("", source)]:
            yield view


def young_manual(history: Sequence[Entry]) -> Iterator[Entry]:
    """Yield the manual backups of a series that have not expired, by either clock. Its last backup gives the time."""
    manual = [entry for entry in history if entry.is_manual]
    for time_of in _CLOCKS if manual else ():
        yield from kept_manual(manual, time_of, time_of(history[-1]))


def _by_count(history: Sequence[Entry], retention: RetentionSettings) -> Iterator[tuple[Entry, float]]:
    yield from ((entry, 0) for entry in (*history[-retention.hourly :], *young_manual(history)))
    for time_of in _CLOCKS:
        for length, count in retention.periods.items():
            first = first_of_each_period(history, time_of, length)
            yield from ((entry, length) for entry in list(first.values())[-count:])


def _protected(history: Sequence[Entry]) -> Iterator[Entry]:
    yield from _last_usable(history)
    # If the node's clock went back while it changed its holders, their places do not fit together.
    yield from _last_usable(sorted(history, key=lambda each: each.arrival))
    breaks = [position for position, pair in enumerate(pairwise(history), 1) if _is_break(*pair)]
    for position in breaks[-BREAKS:]:
        yield from _last_usable(history[:position])
        yield history[position]  # without it, the break would no longer show once the volume has grown again


def _last_usable(history: Sequence[Entry]) -> Iterator[Entry]:
    """Yield the last backup, the last complete one and the last good one. A damaged one does not replace another."""
    for entries in (history, [entry for entry in history if not entry.is_damaged]):
        yield from entries[-1:]
        yield from [entry for entry in entries if entry.is_complete][-1:]
        yield from [entry for entry in entries if entry.is_good][-1:]


def _is_break(before: Entry, after: Entry) -> bool:
    is_replaced = bool(before.directory and after.directory) and before.directory != after.directory
    return is_replaced or has_shrunk(before.size, after.size)


def _named(histories: Histories) -> Iterator[Entry]:
    """Yield the backups that the latest of each series names. After a move, they may be from another machine."""
    names: dict[str, set[str]] = {}
    for series, history in histories.items():
        for view in _views(history):
            names.setdefault(series.claim, set()).update(view[-1].names)
    for series, history in histories.items():
        for name in names.get(series.claim, ()):
            yield from [entry for entry in history if entry.id == name][:1]
