"""Asks a master's API server for the restored or converted data, before the master counts as ready."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from kairos_core import EngineError, JobHost
from kairos_fleet.restore_requests import MAX_MESSAGE
lazy from kairos_fleet.workloads.applications import mark_missing_pods

logger = logging.getLogger(__name__)

RETRY = 1.0
"""Seconds until an API server that has not answered is asked again."""

RECHECK = 30.0
"""Seconds until an API server with other data is asked again. The user may have restored an external database."""


class DataCheck:
    """Runs `Datastore.check_restored` whenever a master's API server has become ready. A result calls `changed`."""

    def __init__(self, host: JobHost, tasks: asyncio.TaskGroup, changed: Callable[[DataCheck], None]) -> None:
        self.has_passed = False
        self.mismatch = ""
        self._host = host
        self._tasks = tasks
        self._changed = changed
        self._generation: int | None = None
        self._work: asyncio.Task[None] | None = None

    def follow(self, generation: int | None, *, is_needed: bool) -> None:
        """Take note of the generation in which the API server is ready, or with None that it is not ready."""
        if generation == self._generation:
            return
        if self._work is not None:
            self._work.cancel()
        self._generation = generation
        self.has_passed = generation is not None and not is_needed
        self.mismatch = ""
        self._work = self._tasks.create_task(self._check()) if generation is not None and is_needed else None

    async def _check(self) -> None:
        while mismatch := await self._ask():
            if not self.mismatch:
                logger.error("Kubernetes runs, but %s", mismatch)
                self.mismatch = mismatch[:MAX_MESSAGE]
                self._changed(self)
            await asyncio.sleep(RECHECK)
        self.has_passed = True
        self.mismatch = ""
        self._changed(self)

    async def _ask(self) -> str:
        reported = ""
        while True:
            try:
                datastore = self._host.engine.datastore() if self._host.engine else None
                if datastore and (mismatch := await datastore.check_restored()):
                    return mismatch
                await mark_missing_pods(self._host)
                return ""
            except EngineError as error:
                if str(error) != reported:
                    logger.warning("cannot check the restored data yet: %s", error)
                reported = str(error)
            await asyncio.sleep(RETRY)
