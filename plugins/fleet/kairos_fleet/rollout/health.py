"""Checks that a machine is healthy after a rollout has changed it."""

from __future__ import annotations

import asyncio
import math
import time

from kairos_core import EngineState, JobHost
from kairos_fleet.errors import FleetError

READY_TIMEOUT = 120.0
"""Seconds that Kubernetes may take to become ready after a change."""

STABLE = 3.0
"""Seconds for which Kubernetes must stay ready."""

POLL = 0.5
"""Seconds between two checks."""


async def wait_until_ready(host: JobHost, timeout: float = READY_TIMEOUT, *, longest_failure: float = math.inf) -> None:
    """Wait until Kubernetes is ready on this machine, and stays ready. Raises FleetError with the engine's message.

    Gives up early if the engine reports a failure for `longest_failure` seconds without a break.
    """
    assert host.engine is not None
    deadline = time.monotonic() + timeout
    since = None
    failing_since = time.monotonic()
    while True:
        status = await host.engine.status()
        now = time.monotonic()
        if status.state is EngineState.READY:
            since = since or now
            if now - since >= STABLE and host.engine_state is EngineState.READY:
                return
        else:
            since = None
        if status.state is not EngineState.FAILED:
            failing_since = now
        elif now - failing_since >= longest_failure:
            raise FleetError(f"Kubernetes has failed: {status.message}")
        if now >= deadline + (STABLE + 10 if since else 0):
            raise FleetError(f"Kubernetes is not ready after {timeout:.0f} s: {status.message or status.state}")
        await asyncio.sleep(POLL)


def require_accepted_arguments(host: JobHost, earlier_error: str | None) -> None:
    """Raise FleetError if Kubernetes is ready only because the machine has returned to its previous arguments.

    `earlier_error` is the `arguments_error` from before the change, which is not the change's fault. None: unknown.
    """
    if earlier_error is not None and host.arguments_error not in ("", earlier_error):
        raise FleetError(f"Kubernetes did not start with its new arguments: {host.arguments_error}")
