"""Fits the hosts into a master's ledger entry. No I/O. The plugin's README describes the format."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

from kairos_apps.states import HostState, Problem
from kairos_core.model import Command, Remedy

MAX_ENTRY = 16_000
"""Bytes of an entry, without its keys. The ledger takes 16 KiB."""

ROOM_TO_STAY = 14_000
"""Bytes for the hosts and their addresses. The rest is for the key, the ports and the problems."""

ROOM_TO_ENTER = 13_000
"""Bytes up to which a new host is listed. The addresses of the listed ones can then grow, and displace none."""

SHARE = 8
"""A namespace gets a new row only while it has less than this many times the free room. So it never gets all."""

MAX_PROBLEMS = 5
MAX_TEXT = 400
"""Characters of a message or a remedy."""


class Rows:
    """The hosts that fit. Those that were `listed` before stay, in that order. Then come the others, while they fit."""

    def __init__(self, states: Sequence[HostState], listed: Sequence[str]) -> None:
        self.states: dict[str, HostState] = {}
        self._groups: dict[tuple[str, ...], int] = {}
        self._sizes: Counter[str] = Counter()
        self._size = 0
        accepted = {each.host: each for each in states if each.is_accepted}
        for host in listed:
            if state := accepted.pop(host, None):
                self._add(state, ROOM_TO_STAY)
        for state in accepted.values():
            if self._sizes[state.namespace] < SHARE * (ROOM_TO_ENTER - self._size):
                self._add(state, ROOM_TO_ENTER)

    def _add(self, state: HostState, room: int) -> None:
        size = _size_of([state.host, 0, "", True])
        if state.addresses not in self._groups:
            size += _size_of(state.addresses)
        if self._size + size <= room:
            self.states[state.host] = state
            self._groups.setdefault(state.addresses, len(self._groups))
            self._sizes[state.namespace] += size
            self._size += size

    def fields(self) -> dict[str, Any]:
        """Return the keys `hosts` and `addresses`. A host's Service is left out if that makes room for more names."""
        rows = []
        room = ROOM_TO_STAY - self._size
        for state in self.states.values():
            service = str(state.backends[0]) if state.backends else ""
            room -= _size_of(service) - 1
            rows.append(
                [state.host, self._groups[state.addresses], service if room >= 0 else "", state.has_certificate]
            )
        return {"hosts": rows, "addresses": [list(each) for each in self._groups]} if rows else {}


def with_problems(entry: dict[str, Any], problems: Sequence[Problem]) -> dict[str, Any]:
    """Add the first problems to an entry, and count the others.

    Their codes, subjects and commands have a list of their own, because readers ignore a longer row.
    """
    shown = list(problems[:MAX_PROBLEMS])
    room = MAX_ENTRY - _size_of(list(entry.values()))
    while problems:
        listed = list(shown)
        if more := len(problems) - len(shown):
            message = f"the applications have {more} more problems"
            listed.append(Problem(message, Command("kairos open"), code="more-application-problems"))
        rows = [[each.message[:MAX_TEXT], each.remedy[:MAX_TEXT]] for each in listed]
        details = [_details_of(each) for each in listed]
        if not shown or _size_of([rows, "details", details]) <= room:
            return {**entry, "problems": rows, "details": details}
        shown.pop()
    return entry


def _details_of(problem: Problem) -> dict[str, Any]:
    commands = [each for each in Remedy(problem.remedy).commands if each in problem.remedy[:MAX_TEXT]]
    details = {"code": problem.code, "subject": problem.subject[:MAX_TEXT], "commands": commands}
    return {**details, "is_wrong": True} if problem.is_wrong else details


def _size_of(value: object) -> int:
    """Return the bytes that a value needs in MessagePack, or slightly more."""
    if isinstance(value, str):
        size = len(value.encode())
        return size + (1 if size < 32 else 3)
    if isinstance(value, dict):
        return _size_of([*value, *value.values()])
    if isinstance(value, list | tuple):
        return sum(map(_size_of, value)) + (1 if len(value) < 16 else 3)
    return 1 if isinstance(value, bool) else 3
