"""Watches whether this node's firewall admits WireGuard guests, for the field `guest_port` of its ledger entry."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing, suppress

from kairos_core import Severity
from kairos_sdk.firewall.guest_port import FirewallChanges, check_guest_port

OPEN = "open"
BLOCKED = "blocked"
UNKNOWN = "unknown"

BLOCKED_INTERVAL = 30.0
"""Seconds between looks for changed rules while the port is blocked, so that the warning ends soon after the user
has opened it."""

OPEN_INTERVAL = 900.0
"""Seconds between other checks. Each lists all firewall rules, of which Kubernetes may have thousands."""

_BY_VERDICT = {Severity.OK: OPEN, Severity.NOTE: UNKNOWN, Severity.WRONG: BLOCKED}


async def watch_port(
    port: int, is_due: asyncio.Event, report: Callable[[str], None], *, is_needed: Callable[[], bool]
) -> None:
    """Report what the firewall does with the port: now, when `is_due` is set, and regularly, while `is_needed`."""
    while is_needed():
        is_due.clear()
        with closing(FirewallChanges()) as changes:
            finding = await asyncio.to_thread(check_guest_port, port)
            state = _BY_VERDICT[finding.verdict]
            report(state)
            if state == BLOCKED:
                await _wait_for_change(changes, is_due)
                continue
        await _wait(is_due, OPEN_INTERVAL)


async def _wait_for_change(changes: FirewallChanges, is_due: asyncio.Event) -> None:
    for _ in range(round(OPEN_INTERVAL / BLOCKED_INTERVAL)):
        await _wait(is_due, BLOCKED_INTERVAL)
        if is_due.is_set() or changes.has_changed():
            return


async def _wait(is_due: asyncio.Event, seconds: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await is_due.wait()
