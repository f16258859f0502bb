"""Writes a master's entries `volumes` and `volume-health`, which `topics.py` describes."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from kairos_core import Finding, JobHost, KairosError, Severity
from kairos_sdk.findings import details_of
from kairos_volumes.cluster.health import fitting_problems
from kairos_volumes.topics import HEALTH, MAX_ENTRY, VOLUMES, is_online

if TYPE_CHECKING:
    from kairos_volumes.cluster.summary import Summary

MAX_FINDINGS = 10
"""Findings about Kubernetes' objects in an entry. They must leave room for the problems of volumes."""

_NO_VOLUMES: Mapping[str, Any] = {"version": "empty", "owners": [], "versions": {}}


def has_deputy(host: JobHost, *, is_failing: bool) -> bool:
    """Return True if this master cannot follow the volumes, and another one should."""
    others = host.cluster.masters - {host.identity.peer_id} if host.cluster else frozenset()
    if host.kubeconfig is None:
        return bool(others)
    entries = host.published(VOLUMES)
    return is_failing and any(is_online(host, peer) and "version" in entries.get(peer, {}) for peer in others)


def withdraw(host: JobHost) -> None:
    """Delete this master's entries, which makes another master responsible."""
    _write(host, VOLUMES, None)
    _write(host, HEALTH, None)


def publish(host: JobHost, summary: Summary | None, findings: Sequence[Finding], failure: Finding | None) -> None:
    """Publish the volumes; without a `summary`, that there are none. With a `failure`, the volumes are not known."""
    if failure is None:
        _write(host, VOLUMES, _listed(summary))
    else:  # without a version, the owners ask for nothing and keep what they have
        _write(host, VOLUMES, {"owners": host.published(VOLUMES).get(host.identity.peer_id, {}).get("owners", [])})
    _write(host, HEALTH, _health(summary, [failure, *findings] if failure else findings))


def _write(host: JobHost, topic: str, value: Mapping[str, Any] | None) -> None:
    if host.published(topic).get(host.identity.peer_id) != value:
        with suppress(KairosError):  # the ledger is full, which the status shows
            host.publish(topic, value)


def _listed(summary: Summary | None) -> Mapping[str, Any]:
    if summary is None:
        return _NO_VOLUMES
    versions = summary.versions
    entry = {"version": summary.version, "owners": sorted(versions)}
    with_versions = {**entry, "versions": versions}
    return with_versions if len(json.dumps(with_versions)) <= MAX_ENTRY else entry


def _health(summary: Summary | None, findings: Sequence[Finding]) -> Mapping[str, Any] | None:
    totals: Mapping[str, int] = summary.totals if summary else {}
    first = sorted(findings, key=lambda each: each.verdict is not Severity.WRONG)[:MAX_FINDINGS]
    general = [["", each.verdict is Severity.WRONG, each.message, each.remedy, details_of(each)] for each in first]
    # The sort is stable, so a wrong volume comes before a note on an object.
    rows = sorted([*general, *(summary.worst_problems() if summary else ())], key=lambda row: not row[1])
    listed = fitting_problems(rows)
    if not listed["problems"] and not totals.get("count"):
        return None
    more = totals.get("problems", 0) - sum(bool(claim) for claim, *_ in listed["problems"])
    return {"count": totals.get("count", 0), "recent": totals.get("recent", 0), **listed, "more": more}
