"""The entry in which a sender publishes what a destination has received, so that no other sender repeats it. No I/O.

    versions    {peer ID: a number that grows with each delivery of that sender}
    open        [[code, subject, peer ID, machine, message, the peer ID of its cause], ...]
    waits       in the same order, the seconds for which each must be gone before its end is sent
    kinds       in the same order, [delay, cause, is_per_machine, notifies_as_note]. If one is absent, it is the default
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

from kairos_notify.problems import KIND_FIELDS, Problem, fields_of, read_problem, shortened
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
            "kinds": [_kind_row(each.problem) for each in self.open[:MAX_OPEN]],
            "delivered": self.delivered,
            "reminded": self.reminded,
            "tested": self.tested,
            "has_silence": self.has_silence,
        }


def _row(told: Told) -> list[str]:
    problem = told.problem
    message = shortened(problem.message, _STORED_MESSAGE)
    return [problem.code, problem.subject, problem.peer, problem.machine, message, told.cause]


def _kind_row(problem: Problem) -> list[object] | None:
    """Return only the values of a kind. With their names, a full record would not fit into a ledger entry."""
    return list(fields_of(problem.declared).values()) if problem.declared else None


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
    with_waits = with_details(rows[:MAX_OPEN] if isinstance(rows, list) else [], entry.get("waits"))
    found = with_details(with_waits, entry.get("kinds"))
    told = (_read_row(row, wait, kind) for (row, wait), kind in found if isinstance(row, list) and len(row) == 6)
    return Record(
        versions={shortened(peer, 52): whole_number(version) for peer, version in versions.items()},
        open=tuple(told),
        delivered=whole_number(entry.get("delivered")),
        reminded=whole_number(entry.get("reminded")),
        tested=clean(entry.get("tested"), 16),
        has_silence=entry.get("has_silence") is True,
    )


def _read_row(row: list[object], wait: object, kind: object) -> Told:
    code, subject, peer, machine, message, cause = row
    fields = dict(zip(KIND_FIELDS, kind, strict=False)) if isinstance(kind, list) else None
    problem = read_problem(code, subject, message, "", fields)
    problem = replace(problem, peer=shortened(peer, 52), machine=shortened(machine, 63))
    return Told(problem, shortened(cause, 52), whole_number(wait))


def read_failure(entry: Mapping[str, Any]) -> Failure | None:
    """Return the failure in a sender's entry, if any."""
    match entry.get("failure"):
        case [str(reason), str(test), retry_at]:
            return Failure(clean(reason, 200), clean(test, 16), whole_number(retry_at))
    return None


def _rank(record: Record) -> tuple[int, int, str, int]:
    """Sort records from old to new. Of two copies, the one that still has its kinds is the better one."""
    kinds = sum(each.problem.declared is not None for each in record.open)
    return record.delivered, len(record.open), repr(record), kinds


def merge(records: Iterable[Record]) -> Record:
    """Return the newest record. After a partition, the problems that either side has opened are open."""
    newest: list[Record] = []
    # The order is the same on every sender, so all get the same result.
    for record in sorted(records, key=_rank, reverse=True):
        if not any(each.includes(record) for each in newest):
            newest = [each for each in newest if not record.includes(each)] + [record]
    if len(newest) <= 1:
        return newest[0] if newest else Record()
    peers = {peer for each in newest for peer in each.versions}
    versions = {peer: max(each.versions.get(peer, 0) for each in newest) for peer in peers}
    problems = {told.problem.key: told for each in reversed(newest) for told in each.open}
    ordered = sorted(problems.values(), key=lambda each: (not each.problem.is_loss, each.problem.key))
    return replace(newest[0], versions=_newest(versions), open=tuple(ordered[:MAX_OPEN]))
