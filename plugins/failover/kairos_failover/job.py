"""The job `failover`. Only masters load the rest of the plugin."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from kairos_core import Finding, Job, JobHost
from kairos_failover.settings import FailoverSettings

if TYPE_CHECKING:
    from kairos_failover.master import Master


class FailoverJob(Job):
    """On a master, replaces the pods of lost machines."""

    def __init__(self, settings: FailoverSettings | None = None) -> None:
        self._settings = settings or FailoverSettings()
        self._master: Master | None = None
        self._started: float | None = None

    async def run(self, host: JobHost) -> None:
        if host.is_bridge:
            return
        if self._started is None:
            self._started = time.monotonic()
        await host.wait_until(lambda: host.kubeconfig)
        from kairos_failover.master import Master  # noqa: PLC0415 - only masters need it

        self._master = Master(host, self._settings, self._started)
        try:
            await self._master.run()
        finally:
            self._master = None

    def examine(self) -> Sequence[Finding]:
        return self._master.examine() if self._master else ()
