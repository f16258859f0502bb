"""Decides which broken applications a master names in the ledger. No I/O.

Every member receives each change of the entry, so a short outage causes none.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from typing import Any

from kairos_apps.listing import MAX_OUTAGES, outages_in
from kairos_apps.report import Report, State

GRACE = 20.0
"""Seconds for which an application must be broken. A chart's objects appear one by one, and a claim binds slowly."""

RECOVERY = 5.0
"""Seconds for which it must work again. A crashing pod without a probe is ready for a moment after each restart."""

REWORD = 30.0
"""Seconds between two entries that differ only in a reason. A failing pull alternates between two."""

MAX_TEXT = 500
"""Bytes of a reason or a remedy, so that `MAX_OUTAGES` rows fit into an entry."""

_DETAILS_OVERHEAD = 30
"""Bytes for the key and the headers of a row's commands."""

_BROKEN = (State.DOWN, State.DEGRADED)


@dataclass(slots=True)
class _Outage:
    """`report` is the last one that was broken. `ended` is when the application began to work again."""

    report: Report
    began: float
    ended: float | None = None
    is_starting: bool = False
    is_named: bool = False


class Outages:
    """`entry` is the master's entry in one topic, or None. It begins as that of the agent's last run."""

    def __init__(self, entry: Mapping[str, Any] | None, now: float) -> None:
        self.entry = entry
        self._written = now - REWORD
        self._is_outdated = entry is not None
        self._named_before = {each.host: each for each in outages_in(entry or {})}
        self._outages: dict[str, _Outage] = {}
        self._due: dict[str, float] = {}
        self._explained: AbstractSet[str] = frozenset()

    @property
    def deadline(self) -> float | None:
        """When `update` is due, even if nothing is observed."""
        rewording = [self._written + REWORD] if self._is_outdated else []
        return min((*self._due.values(), *rewording), default=None)

    def blamed(self, now: float) -> set[str]:
        """Return the workloads behind the hosts that are named as down, or are about to be."""
        workloads: set[str] = set()
        for each in self._outages.values():
            is_over = each.ended is not None and each.ended + RECOVERY <= now
            if each.report.state is State.DOWN and not is_over and (each.is_named or not each.is_starting):
                workloads.update(each.report.workloads)
        return workloads

    def observe(self, host: str, report: Report | None, now: float) -> None:
        """Take in the report on a host or a workload, or None if it is gone."""
        outage = self._outages.get(host) or self._take_over(host, report, now)
        if outage and outage.is_named and report and report.state is State.UNKNOWN and report.remedy:
            # Without a remedy, it is of a kind that Kairos can never check, so no good news would follow.
            report = replace(report, state=outage.report.state, reason=f"no recovery was seen: {report.reason}")
        if report is not None and report.state in _BROKEN:
            began = now - GRACE if host in self._named_before else now
            outage = self._outages.setdefault(host, _Outage(report, began))
            self._is_outdated |= outage.is_named and outage.report != report
            outage.report = report
        if outage is None:
            return
        outage.is_starting = report is not None and report.state is State.STARTING
        if report is None:
            outage.ended = now - RECOVERY
        elif report.state in _BROKEN or outage.is_starting:  # a crashing pod starts again and again
            outage.ended = None
        elif outage.ended is None:
            outage.ended = now
        self._schedule(host, outage)

    def update(self, now: float, explained: AbstractSet[str] = frozenset()) -> None:
        """Bring `entry` up to date, without the `explained` workloads. Call it only when all have been observed."""
        self._is_outdated |= explained != self._explained
        self._explained = explained
        self._named_before = {}
        for host in [host for host, due in self._due.items() if due <= now]:
            del self._due[host]
            outage = self._outages[host]
            outage.is_named = outage.ended is None
            if not outage.is_named:
                del self._outages[host]
            self._is_outdated = True
        if not self._is_outdated:
            return
        entry = _entry_of(
            [each.report for key, each in self._outages.items() if each.is_named and key not in explained]
        )
        if entry != self.entry:
            if _gist(entry) == _gist(self.entry) and now < self._written + REWORD:
                return
            self.entry = entry
            self._written = now
        self._is_outdated = False

    def _take_over(self, host: str, report: Report | None, now: float) -> _Outage | None:
        """A new agent gives missing pods their time to start again. That ends no outage that its last run has named."""
        earlier = self._named_before.get(host)
        if earlier is None or earlier.state != State.DOWN or report is None or report.state is not State.STARTING:
            return None
        self._outages[host] = _Outage(replace(report, state=State.DOWN), now, is_named=True)
        return self._outages[host]

    def _schedule(self, host: str, outage: _Outage) -> None:
        self._due.pop(host, None)
        if outage.ended is not None:
            self._due[host] = outage.ended + RECOVERY
        elif not outage.is_named and not outage.is_starting:
            self._due[host] = outage.began + GRACE


def _entry_of(reports: list[Report]) -> dict[str, Any] | None:
    """The namespaces take turns, so that one with many broken applications hides no other."""
    if not reports:
        return None
    turns: Counter[str] = Counter()
    ranked = []
    for report in sorted(reports, key=lambda each: (each.state.rank, each.host)):
        turns[report.namespace] += 1
        ranked.append((report.state.rank, turns[report.namespace], report.host, report))
    shown = [each[-1] for each in heapq.nsmallest(MAX_OUTAGES, ranked)]
    down = sum(each.state is State.DOWN for each in reports)
    return {
        "hosts": [_row(each) for each in shown],
        "down": down,
        "degraded": len(reports) - down,
    }


def _row(report: Report) -> list[object]:
    """The commands repeat parts of the remedy, so they share its room."""
    has_room = len("".join((report.remedy, *report.commands)).encode()) + _DETAILS_OVERHEAD <= MAX_TEXT
    row: list[object] = [report.host, report.state.value, _cut(report.reason), _cut(report.remedy)]
    return [*row, {"commands": list(report.commands)}] if has_room and report.commands else row


def _cut(text: str) -> str:
    return text.encode()[:MAX_TEXT].decode(errors="ignore")


def _gist(entry: Mapping[str, Any] | None) -> object:
    if entry is None:
        return None
    return [(each.host, each.state) for each in outages_in(entry)], entry.get("down"), entry.get("degraded")
