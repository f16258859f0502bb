"""Watches whether this node's firewall admits WireGuard guests, for the field `guest_port` of its ledger entry."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from kairos_core import Severity
from kairos_sdk.firewall.guest_port import check_guest_port

OPEN = "open"
BLOCKED = "blocked"
UNKNOWN = "unknown"

BLOCKED_INTERVAL = 30.0
"""Seconds between checks of a blocked port, so that the warning ends soon after the user has opened it."""

OPEN_INTERVAL = 900.0
"""Seconds between other checks. Each lists all firewall rules, of which Kubernetes may have thousands."""

_BY_VERDICT = {Severity.OK: OPEN, Severity.NOTE: UNKNOWN, Severity.WRONG: BLOCKED}


async def watch_port(
    port: int, is_due: asyncio.Event, report: Callable[[str], None], *, is_needed: Callable[[], bool]
) -> None:
    """Report what the firewall does with the port: now, when `is_due` is set, and regularly, while `is_needed`."""
    while is_needed():
        is_due.clear()
        finding = await asyncio.to_thread(check_guest_port, port)
        state = _BY_VERDICT[finding.verdict]
        report(state)
        with suppress(TimeoutError):
            async with asyncio.timeout(BLOCKED_INTERVAL if state == BLOCKED else OPEN_INTERVAL):
                await is_due.wait()
