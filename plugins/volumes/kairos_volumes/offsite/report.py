"""The ledger topic `volume-offsite`, from which every machine derives the findings about the copy of the volumes.

Each machine with `p2p.offsite` has an entry with the fields that `kairos_sdk.offsite.writers` describes. A writer adds
the result of its last run: {"time", "complete", "error", "undeleted", "unreadable", "invalid_index", "failed": [[claim,
when it was last copied, reason], …], "damaged": [[claim, files], …], "more"}. Times are network time; 0 means never.
It also adds "oldest" and "lacking" of a `Coverage`, which the plugin fleet reads for the age of the whole copy.
During a long upload, "progress" describes it.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Mapping
from typing import Any

from kairos_core import Finding, JobHost, Metric, PeerId, Severity
from kairos_core.cluster.machine_names import safe_name
from kairos_core.model import Command, FindingKind, Remedy
from kairos_sdk.offsite_settings import SECTION
from kairos_sdk.text import clean, format_age
from kairos_volumes.record import CLAIM
from kairos_volumes.topics import OFFSITE, is_node

INTERVAL = 6 * 3600
"""Seconds after which the copy is checked and expired even without a new backup."""

LATE = 2 * INTERVAL + 3600
"""Seconds after which a copy is late: it has missed two runs, and the second has had an hour to upload."""

MAX_ROWS = 10
"""Claims of each kind of problem in an entry. Many claims usually have the same cause."""

MAX_TEXT = 300
"""Characters of each reason in an entry."""

_AHEAD = 1800
"""Seconds in the future from which the time of a run counts as wrong."""

_DEFINITION_TOPIC = "fleet-definition"
"""The topic in which the plugin fleet names the copies that the cluster expects."""

_CHECK = "outside copy"
_CHANGE = Command("kairos backup mirror DESTINATION")

_VOLUME_OFFSITE_FAILING = FindingKind("volume-offsite-failing", delay=900)
_VOLUME_OFFSITE_LATE = FindingKind("volume-offsite-late", delay=900)
_VOLUME_OFFSITE_DAMAGED = FindingKind("volume-offsite-damaged", delay=900)


def candidates(host: JobHost) -> dict[PeerId, Mapping[str, Any]]:
    """Return the entries that count. If a master has one, no worker can contradict it, or take over its work."""
    entries = {peer: entry for peer, entry in host.cluster_entries(OFFSITE).items() if is_node(host, peer)}
    entries = {peer: entry for peer, entry in entries.items() if host.is_online(peer) or _is_expected(host, peer)}
    masters = host.cluster.masters if host.cluster else frozenset()
    return {peer: entry for peer, entry in entries.items() if peer in masters} or entries


def _is_expected(host: JobHost, writer: PeerId) -> bool:
    """Return False if the copy was turned off or moved while its writer was offline, and could not say so."""
    entries = host.cluster_entries(_DEFINITION_TOPIC)
    masters = host.online_masters()
    match entries.get(masters[0]) if masters else None:
        case {"definition": {"copies": list(copies)}}:
            return any(_is_written_by(each, writer) for each in copies)
    return True  # no master is online, or it has recorded no copy yet


def _is_written_by(copy: object, writer: PeerId) -> bool:
    match copy:
        case {"setting": setting, "destination": str(destination), "peer": peer} if setting == SECTION:
            return destination.startswith("s3://") or peer == str(writer)
    return False


def last_run(entries: Mapping[PeerId, Mapping[str, Any]], now: float = math.inf) -> tuple[PeerId, Mapping[str, Any]]:
    """Return the machine that has made the last run, and its entry. "complete" may be from an earlier writer."""
    # A former writer whose clock was ahead must not hide the runs since.
    entries = {peer: each for peer, each in entries.items() if _number(each.get("time")) <= now + _AHEAD} or entries
    peer = max(entries, key=lambda peer: _recency(peer, entries[peer]))
    entry = entries[peer]
    complete = max(
        _number(each.get("complete")) for each in entries.values() if each.get("setup") == entry.get("setup")
    )
    return peer, {**entry, "complete": complete}


def _recency(peer: PeerId, entry: Mapping[str, Any]) -> tuple[int, int, PeerId]:
    return _number(entry.get("time")), _number(entry.get("since")), peer


def offsite_summary(host: JobHost) -> str:
    """Say when a run has last found the copy complete, or return "" if no machine writes one."""
    if not (entries := candidates(host)):
        return ""
    writer, entry = last_run(entries, time.time() + host.clock_offset)
    if (progress := clean(entry.get("progress"), MAX_TEXT)) and host.is_online(writer):
        return f"outside copy incomplete, uploading {progress}"
    if entry.get("failed") or entry.get("damaged") or entry.get("lacking"):
        return "outside copy incomplete"
    if entry["complete"]:
        return f"outside copy updated {format_age(time.time() + host.clock_offset - entry['complete'])}"
    return "no outside copy yet"


def offsite_metrics(host: JobHost) -> list[Metric]:
    """Return the Prometheus gauges, or none if no machine writes a copy."""
    if not (entries := candidates(host)):
        return []
    wrong = sum(each.verdict is Severity.WRONG for each in offsite_findings(host))
    metrics = [Metric("volume_offsite_problems", "Serious findings about the outside copy of the volumes", wrong)]
    if complete := last_run(entries, time.time() + host.clock_offset)[1]["complete"]:
        age = max(0.0, time.time() + host.clock_offset - complete)
        metrics.append(Metric("volume_offsite_age_seconds", "Time since the volumes were copied out", age))
    return metrics


def offsite_findings(host: JobHost) -> list[Finding]:
    """Return the problems of the last run, whichever machine has made it."""
    if not (entries := candidates(host)):
        return []
    now = time.time() + host.clock_offset
    peer, entry = last_run(entries, now)
    if entry.get("error"):
        # While the bucket is down, the masters take turns. A finding whose subject changed would be sent each time.
        failing = [each for each in entries if entries[each].get("error") and host.is_online(each)]
        peer = min(failing, default=peer)
        entry = {**entry, "error": entries[peer]["error"]}
    name = safe_name(next((each.name for each in host.cluster_members() if each.peer == peer), ""), peer)
    # A bridge may start with each command, so it would never report a late copy.
    is_informed = host.is_bridge and bool(host.online_masters())
    return list(findings_of(entry, name, now, is_catching_up=host.is_catching_up and not is_informed))


def findings_of(
    entry: Mapping[str, Any], writer: str, now: float, *, is_catching_up: bool = False
) -> Iterator[Finding]:
    """Yield the findings for a writer's entry. A failure is only a note while the copy is still recent."""
    complete = _number(entry.get("complete"))
    if error := clean(entry.get("error"), MAX_TEXT):
        message = f"{writer} cannot copy the volumes out of the cluster: {error}"
        remedy = Remedy(f"fix the cause; {writer} keeps trying. To change the access key or the place: ", _CHANGE)
        yield Finding(_CHECK, _severity(complete, now), message, remedy, kind=_VOLUME_OFFSITE_FAILING, subject=writer)
    elif now - (complete or _number(entry.get("since")) or now) > LATE and not is_catching_up:
        message = f"the copy of the volumes outside the cluster is late: {_last_copy(complete, now)}"
        remedy = Remedy(f"check that {writer} is online, and how fast it can upload: ", Command("kairos status"))
        yield Finding(_CHECK, Severity.WRONG, message, remedy, kind=_VOLUME_OFFSITE_LATE)
    for claim, copied, reason in _rows(entry.get("failed"), 3):
        last = _last_copy(_number(copied), now)
        message = f"the copy outside the cluster lacks a backup of {claim} ({last}): {clean(reason, MAX_TEXT)}"
        remedy = Remedy(f"fix the cause; {writer} keeps trying. See: ", Command(f"kairos volume list {claim}"))
        severity = _severity(_number(copied), now)
        yield Finding(_CHECK, severity, message, remedy, kind=_VOLUME_OFFSITE_LATE, subject=claim)
    yield from _damage(entry)
    if reason := clean(entry.get("undeleted"), MAX_TEXT):
        message = f"{writer} cannot delete expired backups of volumes from the copy outside the cluster: {reason}"
        remedy = Remedy("allow it to delete, or run: ", Command("kairos backup mirror --keep-all"))
        yield Finding(_CHECK, Severity.NOTE, message, remedy, code="volume-offsite-not-expired", subject=writer)
    if more := _number(entry.get("more")):
        message = f"the copies of {more} more volumes are late or damaged"
        advice = "fix the problems of the volumes that are listed; the others then appear"
        yield Finding(_CHECK, Severity.NOTE, message, advice, code="more-volume-offsite-problems")


def _damage(entry: Mapping[str, Any]) -> Iterator[Finding]:
    for claim, count in _rows(entry.get("damaged"), 2):
        message = (
            f"the copy of {claim} outside the cluster has missing or damaged files that no online machine can "
            f"replace: {_number(count)}"
        )
        remedy = "check that storage, and who can write to it. This ends when the backups with those files expire"
        yield Finding(_CHECK, Severity.WRONG, message, remedy, kind=_VOLUME_OFFSITE_DAMAGED, subject=claim)
    if reason := clean(entry.get("unreadable"), MAX_TEXT):
        message = f"a restore from the copy outside the cluster may fail: {reason}"
        remedy = "fix the cause; the next run downloads a file again"
        yield Finding(_CHECK, Severity.WRONG, message, remedy, kind=_VOLUME_OFFSITE_DAMAGED)
    if name := clean(entry.get("invalid_index"), MAX_TEXT):
        message = f"the copy outside the cluster has an index that is damaged or forged: {name}"
        remedy = "check who can write to that storage, and delete the file. Until then, no backup of a volume expires"
        yield Finding(_CHECK, Severity.WRONG, message, remedy, kind=_VOLUME_OFFSITE_DAMAGED)


def _severity(copied: int, now: float) -> Severity:
    return Severity.WRONG if not copied or now - copied > LATE else Severity.NOTE


def _last_copy(copied: int, now: float) -> str:
    return f"last copied {format_age(now - copied)}" if copied else "never copied"


def _rows(rows: object, length: int) -> Iterator[list[Any]]:
    for row in rows[:MAX_ROWS] if isinstance(rows, list) else ():
        if isinstance(row, list) and len(row) >= length and isinstance(row[0], str) and CLAIM.fullmatch(row[0]):
            yield row[:length]


def _number(value: object) -> int:
    return value if type(value) is int and 0 <= value < 1 << 35 else 0
