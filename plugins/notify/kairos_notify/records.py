"""The entry in which a sender publishes what a destination has received, so that no other sender repeats it. No I/O.

    versions    {peer ID: a number that grows with each delivery of that sender}
    open        [[code, subject, peer ID, machine, message, the peer ID of its cause], ...]
    waits       in the same order, the seconds for which each must be gone before its end is sent; absent in 0.4.0
    delivered   the Unix time of the last message; `reminded`: of the last one with all open problems
    tested      the destination's `test` that was delivered; `has_silence`: ntfy can report a silent cluster
    failure     only about the author: [reason, the destination's `test`, the Unix time before which nobody may retry]
    postponed   only about the author, for an ntfy topic that it cannot read: the Unix time of its last postponement

The topic is `notify-ID`. Each sender copies the merged record into its own entry, so it outlives its author.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from kairos_notify.problems import Problem, read_problem, shortened
from kairos_sdk.findings import with_details
from kairos_sdk.text import clean

MAX_OPEN = 22
"""Problems in a record: as many as a tracker names. They fit into a ledger entry."""

MAX_VERSIONS = 16
"""Senders in `versions`. Those that delivered longest ago are dropped."""

_STORED_MESSAGE = 160
"""Bytes of a stored message. A sender needs it only for a problem that it has never seen itself."""


class Told(NamedTuple):
    """A problem in a message. `cause` is the peer ID of the lost machine that explains it, or empty."""

    problem: Problem
    cause: str = ""
    close_after: int = 0  # seconds for which it must be gone, or 0 if that is not known


class Failure(NamedTuple):
    """Why a sender cannot deliver. `retry_at` is the Unix time that the destination has asked for, or 0."""

    reason: str
    test: str = ""
    retry_at: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """The state of a destination. `versions` is a version vector, which shows whether two records have diverged."""

    versions: Mapping[str, int] = field(default_factory=dict)
    open: tuple[Told, ...] = ()
    delivered: int = 0
    reminded: int = 0
    tested: str = ""
    has_silence: bool = False

    def advanced(self, peer: str, unix_now: float) -> Record:
        """Return the record after a delivery by `peer`. The time keeps its number growing if its entry is lost."""
        own = max(self.versions.get(peer, 0) + 1, int(unix_now))
        versions = _newest({**self.versions, peer: own}, peer)
        return replace(self, versions=versions, delivered=int(unix_now))

    def includes(self, other: Record) -> bool:
        """Return True if this record was written in knowledge of the other."""
        dropped = min(self.versions.values()) if len(self.versions) == MAX_VERSIONS else 0
        return all(self.versions.get(peer, dropped) >= version for peer, version in other.versions.items())

    def to_entry(self) -> dict[str, Any]:
        """Return the record's part of a ledger entry."""
        return {
            "versions": dict(self.versions),
            "open": [_row(each) for each in self.open[:MAX_OPEN]],
            "waits": [each.close_after for each in self.open[:MAX_OPEN]],
            "delivered": self.delivered,
            "reminded": self.reminded,
            "tested": self.tested,
            "has_silence": self.has_silence,
        }


def _row(told: Told) -> list[str]:
    problem = told.problem
    message = shortened(problem.message, _STORED_MESSAGE)
    return [problem.code, problem.subject, problem.peer, problem.machine, message, told.cause]


def _newest(versions: Mapping[str, int], first: str = "") -> dict[str, int]:
    ordered = sorted(versions.items(), key=lambda item: (item[0] == first, item[1], item[0]), reverse=True)
    return dict(sorted(ordered[:MAX_VERSIONS]))


def whole_number(value: object) -> int:
    """Return a peer's time or version, or 0 if it is invalid."""
    return value if type(value) is int and 0 <= value < 1 << 35 else 0


def read_record(entry: Mapping[str, Any]) -> Record:
    """Parse a sender's entry. Invalid parts are left out."""
    versions = entry.get("versions")
    if not isinstance(versions, dict) or len(versions) > MAX_VERSIONS:
        versions = {}
    rows = entry.get("open")
    paired = with_details(rows[:MAX_OPEN] if isinstance(rows, list) else [], entry.get("waits"))
    return Record(
        versions={shortened(peer, 52): whole_number(version) for peer, version in versions.items()},
        open=tuple(_read_row(row, wait) for row, wait in paired if isinstance(row, list) and len(row) == 6),
        delivered=whole_number(entry.get("delivered")),
        reminded=whole_number(entry.get("reminded")),
        tested=clean(entry.get("tested"), 16),
        has_silence=entry.get("has_silence") is True,
    )


def _read_row(row: list[object], wait: object) -> Told:
    code, subject, peer, machine, message, cause = row
    problem = read_problem(code, subject, message, "")
    problem = replace(problem, peer=shortened(peer, 52), machine=shortened(machine, 63))
    return Told(problem, shortened(cause, 52), whole_number(wait))


def read_failure(entry: Mapping[str, Any]) -> Failure | None:
    """Return the failure in a sender's entry, if any."""
    match entry.get("failure"):
        case [str(reason), str(test), retry_at]:
            return Failure(clean(reason, 200), clean(test, 16), whole_number(retry_at))
    return None


def merge(records: Iterable[Record]) -> Record:
    """Return the newest record. After a partition, the problems that either side has opened are open."""
    newest: list[Record] = []
    # The order is the same on every sender, so all get the same result.
    for record in sorted(records, key=lambda each: (each.delivered, len(each.open), repr(each)), reverse=True):
        if not any(each.includes(record) for each in newest):
            newest = [each for each in newest if not record.includes(each)] + [record]
    if len(newest) <= 1:
        return newest[0] if newest else Record()
    peers = {peer for each in newest for peer in each.versions}
    versions = {peer: max(each.versions.get(peer, 0) for each in newest) for peer in peers}
    problems = {told.problem.key: told for each in reversed(newest) for told in each.open}
    ordered = sorted(problems.values(), key=lambda each: (not each.problem.is_loss, each.problem.key))
    return replace(newest[0], versions=_newest(versions), open=tuple(ordered[:MAX_OPEN]))
