"""Lets the agent postpone the restart of a running service, so that masters do not restart together."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kairos_core.config.machine_files import MachineFile


@dataclass(slots=True)
class RestartGate:
    """Lets the agent postpone the restart of a service.

    While `is_closed` is set, `converge_service` skips a restart and sets `has_postponed`. `files` are those of
    `p2p.files`. A change of one that the service reads at its start needs a restart too.
    """

    is_closed: bool = False
    has_postponed: bool = False
    files: tuple[MachineFile, ...] = ()


RESTART_GATE: ContextVar[RestartGate | None] = ContextVar("restart_gate", default=None)
"""The gate of the task that calls the engine. An engine that uses `converge_service` needs no code for it."""
