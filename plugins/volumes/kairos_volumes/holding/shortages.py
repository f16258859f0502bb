"""Turns the shortages that holders publish into lines of the status."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from kairos_core import Finding, JobHost, Member, Severity
from kairos_core.cluster.machine_names import safe_name
from kairos_core.model import Command, FindingKind, Remedy
from kairos_sdk.text import clean
from kairos_volumes.offline_holders import offline_holders
from kairos_volumes.outside_claims import current_claims
from kairos_volumes.record import CLAIM
from kairos_volumes.topics import COPYING, DAMAGED, FEW, HOLDERS, OWN_MACHINE, is_node

MAX_SHOWN = 20
"""Claims whose shortages are shown. Many claims usually have the same cause."""

_VOLUME_COPY_FAILED = FindingKind("volume-copy-failed", delay=900)


def shortages(host: JobHost, mentioned: Collection[str]) -> list[Finding]:
    """Return a finding for each claim that has a shortage. The master has `mentioned` some claims already."""
    found: dict[str, Finding] = {}
    outside = current_claims(host)
    is_alone = bool(offline_holders(host))
    for claim, kind, reason, holder in sorted(_published(host), key=lambda each: each[1] not in (OWN_MACHINE, COPYING)):
        is_needless = kind == OWN_MACHINE and not reason and (claim in mentioned or claim in outside)
        # One machine with an outside copy is in order, and further machines that are off do not make it less so.
        is_needless |= kind == OWN_MACHINE and is_alone and claim in outside
        if not is_needless and (finding := _finding(claim, kind, reason, holder)):
            found.setdefault(claim, finding)
    findings = list(found.values())[:MAX_SHOWN]
    # Two holders may count the same claim.
    left_out = [more for _, entry in _entries(host) if type(more := entry.get("more")) is int]
    if more := max(0, len(found) + max(left_out, default=0) - len(findings)):
        message = f"the backups of about {more} more volumes lack a copy, or are damaged"
        remedy = "fix the problems of the volumes that are listed; the others then appear"
        findings.append(Finding("volumes", Severity.NOTE, message, remedy, code="more-volume-shortages"))
    return findings


def _finding(claim: str, kind: str, reason: str, holder: str) -> Finding | None:
    remedy = "fix the cause; the holders then copy them by themselves"
    if kind == COPYING:
        remedy = f"keep {holder} running until the copy is complete"
    if kind in (OWN_MACHINE, COPYING) and reason:
        message = f"the volume {claim} has backups that are only on its own machine, {holder}. {reason}"
        return Finding("volumes", Severity.WRONG, message, remedy, kind=_VOLUME_COPY_FAILED, subject=claim)
    if kind == OWN_MACHINE:  # the cluster has no other machine
        message = f"the volume {claim} has backups only on its own machine"
        remedy = Remedy("add a machine, or run: ", Command("kairos backup mirror DESTINATION"))
        return Finding("volumes", Severity.NOTE, message, remedy, code="volume-no-copy", subject=claim)
    if kind == FEW:
        message = f"the volume {claim} has backups that lack their second copy. {reason}"
        return Finding("volumes", Severity.NOTE, message, remedy, code="volume-one-copy", subject=claim)
    if kind == DAMAGED:
        message = f"the volume {claim} has backups that are damaged on {holder}, and no machine can repair them"
        remedy = Remedy("check that disk, and see: ", Command(f"kairos logs {holder}"))
        return Finding("volumes", Severity.NOTE, message, remedy, code="volume-backup-damaged", subject=claim)
    return None


def _entries(host: JobHost) -> Iterator[tuple[Member, Mapping[str, Any]]]:
    """Yield the entries of the online nodes that have a shortage."""
    entries = host.cluster_entries(HOLDERS)
    for member in host.cluster_members():
        entry = entries.get(member.peer, {})
        if isinstance(entry.get("short"), list) and host.is_online(member.peer) and is_node(host, member.peer):
            yield member, entry


def _published(host: JobHost) -> Iterator[tuple[str, str, str, str]]:
    for member, entry in _entries(host):
        for row in entry["short"]:
            match row:
                case [str(claim), str(kind), str(reason)] if CLAIM.fullmatch(claim):
                    yield claim, kind, clean(reason, 400), safe_name(member.name, member.peer)
