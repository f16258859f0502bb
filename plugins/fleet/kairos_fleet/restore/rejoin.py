"""Registers a worker's Node again if a restore has removed it. A kubelet registers its Node only when it starts.

The backup may be older than the machine, or have the Node of a machine that this one has replaced.
"""

from __future__ import annotations

import asyncio
import logging
import time

from kairos_core import EngineError, EngineState, JobHost, Role

logger = logging.getLogger(__name__)

WINDOW = 900.0
"""Seconds after a restore in which a failed worker restarts. Later, an administrator may have deleted its Node."""

CHECK, PAUSE = 1.0, 30.0
"""Seconds between two checks in that time, and that a restarted Kubernetes has to register."""


async def rejoin_after_restore(host: JobHost) -> None:
    """For some time, restart Kubernetes on this worker whenever it has failed."""
    deadline = time.monotonic() + WINDOW
    while time.monotonic() < deadline:
        await asyncio.sleep(CHECK)
        if host.engine is None or host.me.role is not Role.WORKER or host.engine_state is not EngineState.FAILED:
            continue
        try:
            if service := await host.engine.service():
                logger.info("restarting Kubernetes, because it has failed after the restore")
                await service.stop()
                await service.start()
        except EngineError as error:
            logger.warning("cannot restart Kubernetes: %s", error)
        await asyncio.sleep(PAUSE)
