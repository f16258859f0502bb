"""Checks that a machine is healthy after a rollout has changed it."""

from __future__ import annotations

import asyncio
import math
import time

from kairos_core import EngineState, EngineStatus, JobHost
from kairos_core.model import READY_TIMEOUT
from kairos_sdk.errors import OperationError

CRASH_TIMEOUT = 120.0
"""Seconds after a change in which a Kubernetes that keeps exiting, or is stopped, may still recover."""

SINGLE_EXIT = 20.0
"""Seconds in which the supervisor starts Kubernetes again after one exit."""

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


class StartWatch:
    """Tells a slow start of Kubernetes from a failed one. No I/O.

    A start has failed after `longest_failure` seconds of failure without a break. Once `crash_timeout` seconds have
    passed, a repeated failure is enough, since a process that keeps exiting is `starting` most of the time.
    """

    def __init__(self, now: float, *, longest_failure: float = math.inf, crash_timeout: float = CRASH_TIMEOUT) -> None:
        self._longest_failure = longest_failure
        self._crash_deadline = now + crash_timeout
        self._last_not_failed = now
        self._first_down = math.inf

    def has_failed(self, state: EngineState, now: float) -> bool:
        """Record the engine's state, and return True if waiting any longer is useless."""
        if state is not EngineState.FAILED:
            self._last_not_failed = now
        if state not in (EngineState.FAILED, EngineState.STOPPED):
            return False
        self._first_down = min(self._first_down, now)
        is_repeated = now - self._first_down >= SINGLE_EXIT
        return now - self._last_not_failed >= self._longest_failure or (is_repeated and now >= self._crash_deadline)


def too_slow(problem: str, timeout: float = READY_TIMEOUT) -> OperationError:
    """Return the error for a Kubernetes that runs, but has not become ready in time."""
    return OperationError(
        f"Kubernetes is not ready after {timeout:.0f} s: {problem.rstrip('.')}. "
        "To see why, run on that machine: kairos engine logs"
    )


async def wait_until_ready(
    host: JobHost,
    timeout: float = READY_TIMEOUT,
    *,
    longest_failure: float = math.inf,
    crash_timeout: float = CRASH_TIMEOUT,
    needs_pod_network: bool = False,
) -> None:
    """Wait until Kubernetes is ready on this machine, and stays ready. Raises OperationError with the engine's message.

    Only a Kubernetes that is starting gets the whole `timeout`. See `StartWatch` for one that fails.
    """
    assert host.engine is not None
    began = time.monotonic()
    since = None
    watch = StartWatch(began, longest_failure=longest_failure, crash_timeout=crash_timeout)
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
        if watch.has_failed(status.state, now):
            raise OperationError(f"Kubernetes has failed: {status.message}")
        if now - began >= timeout + (STABLE + 10 if since else 0):
            raise too_slow(problem or status.message, timeout)
        await asyncio.sleep(POLL)


def require_accepted_arguments(host: JobHost, earlier_error: str | None) -> None:
    """Raise OperationError if Kubernetes is ready only because the machine has returned to its previous arguments.

    `earlier_error` is the `arguments_error` from before the change, which is not the change's fault. None: unknown.
    """
    if earlier_error is not None and host.arguments_error not in ("", earlier_error):
        raise OperationError(f"Kubernetes did not start with its new arguments: {host.arguments_error}")
