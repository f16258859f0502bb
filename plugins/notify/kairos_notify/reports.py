"""The entry in which a machine publishes the problems that the senders cannot see by themselves. No I/O.

    problems    [[code, subject, message, remedy], ...]
    kinds       [{delay, cause, is_per_machine, notifies_as_note}, ...] in the same order
    sees        on a sender: the digests of the cluster's problems that it sees, which no other machine then publishes
    sends       on a sender: the IDs of its destinations

The topic is `notify`. A machine that is no sender, and has no problem of its own, has no entry.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from kairos_notify.problems import Problem, fields_of, read_problem
from kairos_sdk.findings import with_details

MAX_REPORTED = 4
"""Problems that one machine can report. With more, the owner has to look at that machine anyway."""

MAX_SEEN = 200
"""Digests in a sender's entry."""

OWN_CHECKS = 2
SHARED_CHECKS = 4
"""Checks in a row that must find a problem before it is published. One that may concern the whole cluster needs more,
so that a sender publishes its digest first."""

REWORD = 6 * 3600.0
"""Seconds after which the texts of unchanged problems are published again. Many contain an age."""


def problems_in(entry: Mapping[str, Any]) -> list[Problem]:
    """Return the problems in a machine's entry. A machine cannot report the loss of another one."""
    problems = []
    for row, kind in with_details(_list(entry.get("problems"))[:MAX_REPORTED], entry.get("kinds")):
        match row:
            case [code, subject, message, remedy]:
                problems.append(read_problem(code, subject, message, remedy, kind))
    return [each for each in problems if not each.is_loss]


def texts_in(entry: Mapping[str, Any], field: str) -> list[str]:
    """Return the field `sees` or `sends` of a machine's entry."""
    return [each for each in _list(entry.get(field))[:MAX_SEEN] if isinstance(each, str) and len(each) <= 16]


def _list(value: object) -> list[Any]:
    return value if isinstance(value, list) else []


class Report:
    """This machine's problems. One check alone changes nothing, because every member receives each change."""

    def __init__(self, entry: Mapping[str, Any], now: float) -> None:
        self._reported = {each.key: each for each in problems_in(entry)}
        self._checks = dict.fromkeys(self._reported, 1)  # in a row that have found a problem which no sender sees
        self._sees = set(texts_in(entry, "sees"))
        self._last_seen = set(self._sees)
        self._worded = now

    def observe(self, problems: Sequence[Problem], seen_by_senders: Collection[str], now: float) -> None:
        """Take in the result of a check, and the digests of what the senders before this machine see."""
        own = [each for each in problems if each.is_of_one_machine]
        shared = [each for each in problems if not each.is_of_one_machine]
        unseen = {each.key: each for each in (*own, *(it for it in shared if it.digest not in seen_by_senders))}
        reported = {key: each for key, each in self._reported.items() if key in unseen or key in self._checks}
        self._checks = {key: self._checks.get(key, 0) + 1 for key in unseen}
        is_stale = now - self._worded >= REWORD
        if is_stale:
            self._worded = now
        for key, each in unseen.items():
            is_lasting = self._checks[key] >= (OWN_CHECKS if each.is_of_one_machine else SHARED_CHECKS)
            if is_lasting and (is_stale or key not in reported):
                reported[key] = each
        self._reported = reported
        seen = {each.digest for each in shared}
        self._sees = (seen & self._last_seen) | (self._sees & (seen | self._last_seen))
        self._last_seen = seen

    def add(self, problem: Problem) -> None:
        """Report a problem at once, and before the others. It ends like one that a check has found."""
        self._reported = {problem.key: problem} | self._reported

    def entry(self, sends: Sequence[str]) -> dict[str, Any] | None:
        """Return the entry to publish. `sends` are the IDs of this machine's destinations."""
        problems = list(self._reported.values())[:MAX_REPORTED]
        entry = {
            "problems": [[each.code, each.subject, each.message, each.remedy] for each in problems],
            "kinds": [fields_of(each.kind) for each in problems],
            "sees": sorted(self._sees)[:MAX_SEEN] if sends else [],
            "sends": sorted(sends),
        }
        return {name: value for name, value in entry.items() if value} or None
