"""Takes a backup before an edited file makes this master's Kubernetes remove or rewrite data.

A rollout of `kairos apply` has its own step for that.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from kairos_core import EngineError, EngineState, Finding, JobHost, KairosError, NodePlan, Severity
from kairos_fleet.turns.local_turns import DOWN_TIMEOUT, RESTART_WAITING

logger = logging.getLogger(__name__)

RETRY = 15.0
"""Seconds until a backup that has failed is tried again."""


class BackupFirst:
    """Remembers whether the restart that this master waits for needs a backup."""

    def __init__(self, host: JobHost, take_backup: Callable[[], Awaitable[object]]) -> None:
        self._host = host
        self._take_backup = take_backup
        self._reason: str | None = None
        self._error = ""

    async def note(self, plan: NodePlan) -> None:
        """Look at the agent's first plan. While the master waits for its turn, the engine has the old settings."""
        if self._reason is None and self._host.engine is not None:
            self._reason = ""
            with suppress(EngineError):  # the engine reports an invalid plan itself
                changes = await self._host.engine.pending_changes(plan) if plan.role.is_master else ()
                self._reason = ", ".join(each.name for each in changes if each.needs_backup)

    async def take(self) -> None:
        """Return once there is a backup, or none is needed. A Kubernetes that stays down may need the change first."""
        last_ready = time.monotonic()
        try:
            while self._reason and time.monotonic() - last_ready < DOWN_TIMEOUT:
                if self._host.engine_state is EngineState.READY:
                    await self._attempt()
                    last_ready = time.monotonic()
                if self._reason:
                    await asyncio.sleep(RETRY)
        finally:
            self._error = ""

    def examine(self) -> Sequence[Finding]:
        """Return a finding while the restart waits for a backup that fails."""
        if not self._error:
            return ()
        message = f"this master waits to restart Kubernetes, because {self._reason} needs a backup first: {self._error}"
        remedy = "fix that, or take the setting back and restart the agent"
        return [Finding("restart", Severity.WRONG, message, remedy, kind=RESTART_WAITING, subject="backup")]

    async def _attempt(self) -> None:
        logger.info("taking a backup before the change of %s", self._reason)
        try:
            await self._take_backup()
            self._reason = ""
        except KairosError as error:
            logger.warning("the backup has failed: %s", error)
            self._error = self._host.redact(str(error))
