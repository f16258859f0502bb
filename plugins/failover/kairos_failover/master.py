"""Runs the parts of the plugin on a master."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from kairos_core import Finding, JobHost
from kairos_failover.node_monitor import NodeMonitor
from kairos_failover.service_lb import ServiceLb
from kairos_failover.settings import FailoverSettings
from kairos_failover.spreader import Spreader
from kairos_failover.survey import Surveyor


class Master:
    """Starts when the master is first ready. Its parts keep running while its API server is down."""

    def __init__(self, host: JobHost, settings: FailoverSettings) -> None:
        self._spreader = Spreader(host, is_on=settings.enable)
        self._service_lb = ServiceLb(host, is_on=settings.enable)
        self._monitor = NodeMonitor(host, settings.after, is_on=settings.enable)
        self.surveyor = Surveyor(host, self._spreader.obstacles, is_on=settings.enable)

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._spreader.run())
            tasks.create_task(self._service_lb.run())
            tasks.create_task(self._monitor.run())
            tasks.create_task(self.surveyor.run())

    def examine(self) -> Sequence[Finding]:
        """Return the findings of all parts."""
        return [*self._monitor.examine(), *self._spreader.examine()]
