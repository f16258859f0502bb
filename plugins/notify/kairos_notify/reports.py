"""The entry in which a machine publishes the problems that the senders cannot see by themselves. No I/O.

    problems    [[code, subject, message, remedy], ...]
    sees        on a sender: the digests of the cluster's problems that it sees, which no other machine then publishes
    sends       on a sender: the IDs of its destinations

The topic is `notify`. A machine that is no sender, and has no problem of its own, has no entry.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from kairos_notify.problems import Key, Problem, read_problem

MAX_REPORTED = 4
"""Problems that one machine can report. With more, the owner has to look at that machine anyway."""

MAX_SEEN = 200
"""Digests in a sender's entry."""

REWORD = 6 * 3600.0
"""Seconds after which the texts of unchanged problems are published again. Many contain an age."""


def problems_in(entry: Mapping[str, Any]) -> list[Problem]:
    """Return the problems in a machine's entry. A machine cannot report the loss of another one."""
    rows = _list(entry.get("problems"))[:MAX_REPORTED]
    problems = (read_problem(*row) for row in rows if isinstance(row, list) and len(row) == 4)
    return [each for each in problems if not each.is_loss]


def texts_in(entry: Mapping[str, Any], field: str) -> list[str]:
    """Return the field `sees` or `sends` of a machine's entry."""
    return [each for each in _list(entry.get(field))[:MAX_SEEN] if isinstance(each, str) and len(each) <= 16]


def _list(value: object) -> list[Any]:
    return value if isinstance(value, list) else []


class Report:
    """This machine's problems. One check alone changes nothing, because every member receives each change."""

    def __init__(self, entry: Mapping[str, Any], now: float) -> None:
        self._lasting = {each.key: each for each in problems_in(entry)}
        self._previous: Collection[Key] = set(self._lasting)
        self._worded = now

    def observe(self, problems: Iterable[Problem], now: float) -> None:
        """Take in the result of a check."""
        current = {each.key: each for each in problems}
        lasting = {key: each for key, each in self._lasting.items() if key in current or key in self._previous}
        is_stale = now - self._worded >= REWORD
        if is_stale:
            self._worded = now
        for key, each in current.items():
            if key in self._previous and (is_stale or key not in lasting):
                lasting[key] = each
        self._lasting = lasting
        self._previous = current.keys()

    def entry(self, seen_by_senders: Collection[str], sends: Sequence[str]) -> dict[str, Any] | None:
        """Return the entry to publish, given what the senders before this machine see."""
        shared = [each for each in self._lasting.values() if not each.is_of_one_machine]
        own = [each for each in self._lasting.values() if each.is_of_one_machine]
        unseen = own + [each for each in shared if each.digest not in seen_by_senders]
        entry = {
            "problems": [[each.code, each.subject, each.message, each.remedy] for each in unseen[:MAX_REPORTED]],
            "sees": sorted(each.digest for each in shared[:MAX_SEEN]) if sends else [],
            "sends": sorted(sends),
        }
        return {name: value for name, value in entry.items() if value} or None
