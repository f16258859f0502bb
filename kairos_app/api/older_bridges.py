"""Checks the contact of a bridge with Kairos 0.6.0 or earlier, which neither catches up nor delivers on request."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from kairos_core.errors import ControlError

GOSSIP_TIME = 2.0
"""Seconds of contact in which gossip finds and repairs a difference between two ledgers."""

MAX_PINGED = 3
"""Machines to try. Each that does not answer takes 2.5 s."""


def await_gossip(get: Callable[..., Any]) -> bool:
    """Give the bridge time to exchange its ledger. Return True if a machine answers both before and afterwards.

    `get` is `ApiClient.get`. Raises ControlError.
    """
    if not has_contact(get):
        return False
    time.sleep(GOSSIP_TIME)
    return has_contact(get)


def has_contact(get: Callable[..., Any]) -> bool:
    """Return True if a machine answers the bridge's ping. `get` is `ApiClient.get`. Raises ControlError."""
    machines = [each for each in get("status")["machines"] if each["kind"] == "node"]
    for machine in sorted(machines, key=lambda each: not each["alive"])[:MAX_PINGED]:
        is_answering = machine["alive"]
        with suppress(ControlError):  # still older bridges cannot ping
            is_answering = get("machines", machine["peer"], "ping")["reply"] is not None
        if is_answering:
            return True
    return False
