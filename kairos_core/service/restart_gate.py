"""Lets the agent postpone the restart of a running service, so that masters do not restart together."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass


@dataclass(slots=True)
class RestartGate:
    """Postpones restarts. If `is_closed` is set, `converge_service` skips the restart and sets `has_postponed`."""

    is_closed: bool = False
    has_postponed: bool = False


RESTART_GATE: ContextVar[RestartGate | None] = ContextVar("restart_gate", default=None)
"""The gate of the task that calls the engine. An engine that uses `converge_service` needs no code for it."""
