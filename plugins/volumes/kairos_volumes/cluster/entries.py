"""Writes a master's entries `volumes`, `volume-owners-N` and `volume-health`, which `topics.py` describes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from kairos_core import Finding, JobHost, Severity
from kairos_sdk.findings import details_of
from kairos_sdk.peers.entries import publish_entry
from kairos_volumes.cluster.health import fitting_problems
from kairos_volumes.topics import HEALTH, IS_SPLIT, MAX_OWNERS, OWNERS, VOLUMES, owners_topic

if TYPE_CHECKING:
    from kairos_volumes.cluster.summary import Summary

MAX_FINDINGS = 10
"""Findings about Kubernetes' objects in an entry. They must leave room for the problems of volumes."""

MAX_VERSIONS = 300
"""Owners whose versions fit into the entry `volumes`."""


def has_deputy(host: JobHost, *, is_failing: bool) -> bool:
    """Return True if this master cannot follow the volumes, and another one should."""
    others = host.cluster.masters - {host.identity.peer_id} if host.cluster else frozenset()
    if host.kubeconfig is None:
        return bool(others)
    entries = host.cluster_entries(VOLUMES)
    return is_failing and any(host.is_online(peer) and "version" in entries.get(peer, {}) for peer in others)


def withdraw(host: JobHost) -> None:
    """Delete this master's entries, which makes another master responsible."""
    for topic in (VOLUMES, HEALTH, *OWNERS):
        publish_entry(host, topic, None)


def publish(host: JobHost, summary: Summary | None, findings: Sequence[Finding], failure: Finding | None) -> None:
    """Publish the volumes; without a `summary`, that there are none. With a `failure`, the volumes are not known."""
    if failure is None:
        publish_owners(host, summary.version if summary else "empty", summary.versions if summary else {})
    else:  # without a version, the owners ask for nothing and keep what they have
        owners = host.cluster_entries(VOLUMES).get(host.identity.peer_id, {}).get("owners", [])
        publish_entry(host, VOLUMES, {"owners": owners})
    publish_entry(host, HEALTH, _health(summary, [failure, *findings] if failure else findings))


def publish_owners(host: JobHost, version: str, versions: Mapping[str, str]) -> None:
    """Publish the version of all volumes, and that of each owner's, by short peer ID."""
    entry: dict[str, Any] = {"version": version, "owners": sorted(versions)[:MAX_OWNERS], IS_SPLIT: True}
    shares: dict[str, dict[str, str]] = {}
    if len(versions) <= MAX_VERSIONS:
        entry["versions"] = dict(versions)
    else:
        for owner, own_version in versions.items():
            shares.setdefault(owners_topic(owner), {})[owner] = own_version
    for topic in OWNERS:
        publish_entry(host, topic, shares.get(topic))
    publish_entry(host, VOLUMES, entry)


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
    more -= summary.merged if summary else 0
    entry = {"count": totals.get("count", 0), "recent": totals.get("recent", 0), **listed, "more": more}
    if summary and (until := summary.until):
        entry["until"] = until
    return entry
