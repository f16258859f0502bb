"""The findings that only one node can work out: its entry in the ledger, and what others make of it. No I/O.

    problems    the messages of this machine's own problems, such as a full disk
    of_jobs     on a master: the findings of the jobs that a bridge may not run, with the fields of the API
    omitted     the number of those that do not fit

The topic is `findings`, and a node without any has no entry. Only a master's remedies are shown: any member can write
an entry, and must not be able to suggest a command.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from math import inf
from typing import Any

from kairos_app.health.cluster_checks import MAX_MACHINES
from kairos_core.health.situation import Situation
from kairos_core.model import Cause, Finding, PeerId, Severity
from kairos_sdk.findings import details_of, read_details
from kairos_sdk.text import clean

TOPIC = "findings"
"""The topic of a node's local `problems`. A master adds `of_jobs`, the findings that a bridge may lack."""

SETTLING = 60.0
"""Seconds for which a problem must last if a restart or the loss of another machine may explain it."""

REWORD = 900.0
"""Seconds after which the texts of unchanged findings are published again. Many contain a size or an age."""

PENDING_APPROVAL = "machines-pending-approval"
"""The code of the finding whose text is published with each change, because only that names its machines."""

MAX_PROBLEMS = 4
MAX_OF_JOBS = 20

MAX_MESSAGE = 400
MAX_REMEDY = 600

MAX_BYTES = 15_000
"""The size of an entry as JSON. The ledger's encoding is shorter, and may have 16 KiB."""

_MAX_OMITTED = 1_000_000

Entry = Mapping[str, Any]
Key = tuple[str, str]


def key_of(finding: Finding) -> Key:
    """Return what identifies a problem while its message changes. A plugin may give it no code."""
    return finding.code or finding.check, finding.subject


class SharedFindings:
    """Keeps this node's entry. It changes rarely, because every member receives each change."""

    def __init__(self, redact: Callable[[str], str]) -> None:
        self._redact = redact
        self._since: dict[Key, float] = {}
        self._content: object = None
        self._worded = -inf
        self._entry: Entry | None = None

    def update(self, problems: Sequence[Finding], of_jobs: Sequence[Finding], now: float) -> Entry | None:
        """Take in the result of a check, and return the entry to publish."""
        self._since = {key: self._since.get(key, now) for key in map(key_of, problems)}
        lasting = [each for each in problems if not _may_be_effect(each) or now - self._since[key_of(each)] >= SETTLING]
        keys = [(key_of(each), each.verdict) for each in (*lasting, *of_jobs)]
        content = keys, [each.message for each in of_jobs if each.code == PENDING_APPROVAL]
        if content != self._content or now - self._worded >= REWORD:
            self._content = content
            self._worded = now
            self._entry = self._encode(lasting, of_jobs)
        return self._entry

    def _encode(self, problems: Sequence[Finding], of_jobs: Sequence[Finding]) -> Entry | None:
        causes_first = sorted(problems, key=_may_be_effect)[:MAX_PROBLEMS]
        messages = [clean(self._redact(each.message), MAX_MESSAGE) for each in causes_first]
        wrong_first = sorted(of_jobs, key=lambda each: each.verdict is not Severity.WRONG)[:MAX_OF_JOBS]
        rows = list(map(self._row, wrong_first))
        while rows and len(json.dumps([messages, rows], ensure_ascii=False).encode()) > MAX_BYTES:
            rows.pop()
        entry = {"problems": messages, "of_jobs": rows, "omitted": len(of_jobs) - len(rows)}
        return {name: value for name, value in entry.items() if value} or None

    def _row(self, finding: Finding) -> dict[str, Any]:
        remedy = clean(self._redact(finding.remedy), MAX_REMEDY)
        details = read_details(details_of(finding), remedy)
        return {
            "check": clean(finding.check),
            "verdict": finding.verdict.value,
            "message": clean(self._redact(finding.message), MAX_MESSAGE),
            "remedy": remedy,
            "code": details["code"],
            "subject": self._redact(details["subject"]),
            "commands": list(details["commands"]),
        }


def _may_be_effect(finding: Finding) -> bool:
    return finding.kind is None or finding.kind.cause is not Cause.NONE


def problems_of_others(it: Situation, entries: Mapping[PeerId, Entry]) -> Iterator[Finding]:
    """Yield one finding for each of the first machines that answer, but report problems of their own."""
    reporters = (peer for peer in _online(it, entries, it.nodes) if _list(entries[peer].get("problems")))
    for peer in islice(reporters, MAX_MACHINES):
        name = it.name_of(peer)
        first, *others = entries[peer]["problems"][:MAX_PROBLEMS]
        message = f"{name} reports: {clean(first, MAX_MESSAGE)}"
        if others:
            message += ". It has further problems"
        remedy = it.doctor_advice(peer)
        yield Finding("other nodes", Severity.WRONG, message, remedy, code="machine-reports-problem", subject=name)


def findings_of_masters(it: Situation, entries: Mapping[PeerId, Entry]) -> Iterator[Finding]:
    """Yield the findings of the masters' jobs. Several masters may have the same one."""
    for peer in _online(it, entries, it.masters):
        name = it.name_of(peer)
        for row in _list(entries[peer].get("of_jobs"))[:MAX_OF_JOBS]:
            if isinstance(row, Mapping):
                yield _finding_in(row, name)
        omitted = entries[peer].get("omitted")
        if isinstance(omitted, int) and 0 < omitted < _MAX_OMITTED:
            message = f"{name} has more findings than are listed here"
            remedy = it.doctor_advice(peer)
            yield Finding("other nodes", Severity.NOTE, message, remedy, code="more-problems", subject=name)


def without_known(findings: Iterable[Finding], known: Iterable[Finding]) -> list[Finding]:
    """Return each problem once, unless it is among the `known` findings.

    Findings without a code cannot be told apart, so several with one check all stay.
    """
    seen = {key_of(each) for each in known if each.verdict is not Severity.OK}
    new = []
    for finding in findings:
        if key_of(finding) not in seen:
            new.append(finding)
            if finding.code:
                seen.add(key_of(finding))
    return new


def _finding_in(row: Entry, master: str) -> Finding:
    """The message names the master, because a job may speak of "this machine"."""
    verdict = Severity.WRONG if row.get("verdict") == Severity.WRONG.value else Severity.NOTE
    message = f"{master} reports: {clean(row.get('message'), MAX_MESSAGE)}"
    remedy = clean(row.get("remedy"), MAX_REMEDY)
    return Finding(clean(row.get("check")), verdict, message, remedy, **read_details(row, remedy))


def _online(it: Situation, entries: Mapping[PeerId, Entry], among: frozenset[PeerId]) -> list[PeerId]:
    """Return the other machines that have an entry, by name. That of an offline machine may be outdated."""
    return sorted((entries.keys() & among & it.view.alive) - {it.view.me}, key=it.name_of)


def _list(value: object) -> list[Any]:
    return value if isinstance(value, list) else []
