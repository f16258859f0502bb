"""Warns when the ledger is full or nearly full."""

from __future__ import annotations

from collections.abc import Callable

from kairos_core.ledger.ledger import Ledger
from kairos_core.ledger.quota import MAKES_ROOM
from kairos_core.model import Finding, PeerId, Severity

WARN_AT = 0.8
"""The fraction of a ledger limit at which the warning starts."""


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
