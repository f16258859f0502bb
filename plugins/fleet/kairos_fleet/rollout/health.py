"""Checks that a machine is healthy after a rollout has changed it."""

from __future__ import annotations

import asyncio
import math
import time

from kairos_core import EngineState, EngineStatus, JobHost
from kairos_fleet.errors import FleetError

READY_TIMEOUT = 120.0
"""Seconds that Kubernetes may take to become ready after a change."""

STABLE = 3.0
"""Seconds for which Kubernetes must stay ready."""

POLL = 0.5
"""Seconds between two checks."""


async def has_pod_network(host: JobHost) -> bool:
    """Return True if Kubernetes is ready here, with a pod network. A change must then bring that back too."""
    if host.engine is None:
        return False
    return not why_not_ready(await host.engine.status(), needs_pod_network=True)


def why_not_ready(status: EngineStatus, *, needs_pod_network: bool) -> str:
    """Return why a change has not succeeded yet, or "" if it has."""
    if status.state is not EngineState.READY:
        return status.message or status.state
    if needs_pod_network and status.lacks_pod_network:
        return "the pod network has not come back. Check the pods of your CNI plugin"
    return ""


async def wait_until_ready(
    host: JobHost, timeout: float = READY_TIMEOUT, *, longest_failure: float = math.inf, needs_pod_network: bool = False
) -> None:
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
        problem = why_not_ready(status, needs_pod_network=needs_pod_network)
        if not problem:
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
            raise FleetError(f"Kubernetes is not ready after {timeout:.0f} s: {problem or status.message}")
        await asyncio.sleep(POLL)


def require_accepted_arguments(host: JobHost, earlier_error: str | None) -> None:
    """Raise FleetError if Kubernetes is ready only because the machine has returned to its previous arguments.

    `earlier_error` is the `arguments_error` from before the change, which is not the change's fault. None: unknown.
    """
    if earlier_error is not None and host.arguments_error not in ("", earlier_error):
        raise FleetError(f"Kubernetes did not start with its new arguments: {host.arguments_error}")
