"""A backup with its holders, as a search of the cluster finds it."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from kairos_sdk.text import format_size
from kairos_volumes.record import Record

type Document = Mapping[str, Any]


class Backup(NamedTuple):
    """A backup, and the names of the machines that hold it, by peer ID."""

    record: Record
    holders: Mapping[str, str]

    @property
    def has_other_holder(self) -> bool:
        """True if more than its author's word speaks for it: a holder asks a master before it takes a copy."""
        return any(holder != str(self.record.author) for holder in self.holders)

    def __str__(self) -> str:
        record = self.record
        return f"{record.id} ({format_time(record.date)}, {format_size(record.size)}, from {record.machine})"


def read_backups(found: Iterable[Document]) -> list[Backup]:
    """Parse the backups that a search has found. The newest comes first. Raises ProtocolError."""
    backups = (Backup(Record.from_json(each["record"]), each["holders"]) for each in found)
    return sorted(backups, key=lambda each: -each.record.time)


def taken_by(records: Iterable[Record], unix_time: float) -> list[Record]:
    """Return those backups of one claim that existed at a time. The newest comes first."""
    dated = sorted((each for each in records if each.date <= unix_time), key=lambda each: (each.date, each.time))
    # A backup that follows its node's last one has such an early date only because the clock was behind.
    last = {each.author: each.time for each in dated}
    return sorted((each for each in dated if each.time <= last[each.author]), key=lambda each: -each.time)


def format_time(unix_time: float) -> str:
    """Format a time for people."""
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(unix_time))
