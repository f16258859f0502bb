"""Warns when the ledger is full or nearly full, or has refused an entry of this node."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from kairos_core.ledger.ledger import Ledger
from kairos_core.ledger.quota import MAKES_ROOM
from kairos_core.model import Finding, FindingKind, PeerId, Severity
from kairos_core.node.refused_entries import RefusedEntry

WARN_AT = 0.8
"""The fraction of a ledger limit at which the warning starts."""

REDUCE = "Remove some of the things that this entry lists, or free space if the ledger is full. Otherwise, report a bug"
"""The advice for an entry that does not fit."""

ENTRY_NOT_PUBLISHED = FindingKind("entry-not-published", is_per_machine=True)


def quota_warning(ledger: Ledger, me: PeerId, name_of: Callable[[PeerId], str]) -> Finding | None:
    """Return a finding if the ledger is full or nearly full, otherwise None."""
    use = max((*ledger.quota.uses(me), *ledger.archive.uses()), key=lambda use: use.part)
    if ledger.declined:
        rest = f"{ledger.declined} entries of other machines were rejected"
    elif use.is_full:
        rest = "no new value can be set here"
    else:
        rest = "when it is full, no new value can be set"
    if not ledger.declined and use.part < WARN_AT:
        return None
    is_full = bool(ledger.declined) or use.is_full
    state = "full" if is_full else f"{use.part:.0%} full"
    largest = ledger.quota.largest()
    whose = f"; {name_of(largest[0])} uses the most: {largest[1].value_bytes / (1 << 20):.1f} MiB" if largest else ""
    message = f"the ledger is {state} ({use}{whose}); {rest}. Machines can still join, and the cluster keeps running"
    return Finding("ledger", Severity.WRONG if is_full else Severity.NOTE, message, MAKES_ROOM, code="ledger-full")


def examine_refused(refused: Iterable[RefusedEntry]) -> list[Finding]:
    """Return one finding for each bucket in which the last write of an entry has failed."""
    reasons = {each.bucket: each.reason for each in refused}
    return [
        Finding(
            "warnings",
            Severity.WRONG,
            f"the other machines lack the current {bucket!r} entry of this machine: {reason}",
            REDUCE,
            kind=ENTRY_NOT_PUBLISHED,
            subject=bucket,
        )
        for bucket, reason in sorted(reasons.items())
    ]
