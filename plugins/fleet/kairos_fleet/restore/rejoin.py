"""Lets a worker register its Node again after the cluster was restored."""

from __future__ import annotations

import asyncio
import logging
import time

from kairos_core import EngineError, EngineState, JobHost, Role
from kairos_core.model import READY_TIMEOUT

logger = logging.getLogger(__name__)

REJOIN_WINDOW = 3 * READY_TIMEOUT
"""Seconds after a restore in which a failed worker restarts: as long as the master may need to start. Later, an
administrator may have deleted its Node."""

REJOIN_CHECK = 1.0
"""Seconds between two checks in that time."""

REJOIN_PAUSE = 30.0
"""Seconds that a restarted Kubernetes has to register its Node."""


async def rejoin(host: JobHost) -> None:
    """For some time, restart Kubernetes on this worker whenever it has failed, so that its Node registers again.

    A kubelet registers its Node only when it starts. The backup may be older than the machine, or have the Node of a
    machine that this one has replaced.
    """
    deadline = time.monotonic() + REJOIN_WINDOW
    while time.monotonic() < deadline:
        await asyncio.sleep(REJOIN_CHECK)
        if host.engine is None or host.me.role is not Role.WORKER or host.engine_state is not EngineState.FAILED:
            continue
        try:
            if service := await host.engine.service():
                logger.info("restarting Kubernetes, because it has failed after the restore")
                await service.stop()
                await service.start()
        except EngineError as error:
            logger.warning("cannot restart Kubernetes: %s", error)
        await asyncio.sleep(REJOIN_PAUSE)
