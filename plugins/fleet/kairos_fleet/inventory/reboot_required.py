"""Notices that an update of this machine's operating system asks for a reboot."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

REBOOT_REQUIRED = Path("/run/reboot-required")
"""The file that Debian's and Ubuntu's packages create if an update takes effect only after a reboot."""

REBOOT_INTERVAL = 20.0
"""Seconds between two checks for that file."""


async def watch_reboot_required(add: Callable[[str, object], None]) -> None:
    """Keep the field `needs_reboot` of this machine's inventory up to date, until cancelled. `add` sets a field."""
    while True:
        add("needs_reboot", REBOOT_REQUIRED.exists() or None)  # noqa: ASYNC240 - /run is in memory
        await asyncio.sleep(REBOOT_INTERVAL)
