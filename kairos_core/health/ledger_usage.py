"""The warning of a ledger that is nearly full, or full."""

from __future__ import annotations

from collections.abc import Callable

from kairos_core.ledger.ledger import Ledger
from kairos_core.ledger.quota import MAKES_ROOM
from kairos_core.model import Finding, PeerId, Severity

WARN_AT = 0.8
"""The used part of a limit that makes a warning. Lowering it warns sooner, and for more ledgers that never fill."""


def quota_warning(ledger: Ledger, me: PeerId, name_of: Callable[[PeerId], str]) -> Finding | None:
    """Return the finding about a ledger that is nearly full, or full; None while there is room."""
    use = max((*ledger.quota.uses(me), *ledger.archive.uses()), key=lambda use: use.part)
    if ledger.declined:
        rest = f"{ledger.declined} entries of other machines were not taken"
    elif use.is_full:
        rest = "no new value can be set here"
    else:
        rest = "when it is full, no new value can be set"
    if not ledger.declined and use.part < WARN_AT:
        return None
    is_full = bool(ledger.declined) or use.is_full
    state = "full" if is_full else f"{use.part:.0%} full"
    largest = ledger.quota.largest()
    whose = f"; {name_of(largest[0])} has set most: {largest[1].value_bytes / (1 << 20):.1f} MiB" if largest else ""
    message = f"the ledger is {state} ({use}{whose}); {rest}. Machines still join, and the cluster goes on"
    return Finding("ledger", Severity.WRONG if is_full else Severity.NOTE, message, MAKES_ROOM)
