"""The job `failover`. Only masters load the rest of the plugin."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from kairos_core import ControlError, Finding, JobHost, PeerService, Stream
from kairos_core.interfaces.supervision import JobWithParts, Supervisor
from kairos_failover.settings import NAME, FailoverSettings
from kairos_sdk.text import clean
lazy from kairos_failover.node_monitor import NodeMonitor
lazy from kairos_failover.service_lb import ServiceLb
lazy from kairos_failover.spreader import Spreader
lazy from kairos_failover.survey import Surveyor


class FailoverJob(JobWithParts):
    """On a master, replaces the pods of lost machines."""

    name = NAME

    def __init__(self, settings: FailoverSettings | None = None) -> None:
        self._settings = settings or FailoverSettings()
        self._surveyor: Surveyor | None = None

    def start_parts(self, supervisor: Supervisor) -> None:
        if not supervisor.host.is_bridge:
            supervisor.start("start", partial(self._start_on_master, supervisor))

    async def _start_on_master(self, supervisor: Supervisor) -> None:
        """Start the parts when the master is first ready. They keep running while its API server is down."""
        host = supervisor.host
        await host.wait_until(lambda: host.kubeconfig)
        is_on = self._settings.enable
        monitor = NodeMonitor(host, self._settings.after, is_on=is_on)
        spreader = Spreader(host, is_on=is_on)
        service_lb = ServiceLb(host, is_on=is_on)
        self._surveyor = Surveyor(host, spreader.obstacles, is_on=is_on)
        supervisor.add("node-monitor", monitor)
        supervisor.add("spreader", spreader)
        supervisor.add("service-lb", service_lb)
        supervisor.add("surveyor", self._surveyor)

    async def risks(self, machine: str) -> Sequence[Finding]:
        """Return what the loss of a machine would stop, or with "" that of any machine. Raises KairosError."""
        if self._surveyor is None:
            raise ControlError("it is not a ready master")
        return await self._surveyor.findings(machine)


async def answer_request(host: JobHost, request: Mapping[str, Any]) -> Mapping[str, Any]:
    """Answer a request that `risk_requests.py` describes. Raises KairosError."""
    from kairos_failover.risks import document_of  # noqa: PLC0415 - an idle agent never needs it

    job = host.job(NAME)
    if request.get("request") != "risks":
        raise ControlError("the Kairos version on this machine does not know the request. Upgrade Kairos")
    if not isinstance(job, FailoverJob):
        raise ControlError(f"it does not run the job {NAME!r}")
    return {"findings": list(map(document_of, await job.risks(clean(request.get("machine"), 253))))}


class FailoverService(PeerService):
    """Tells every member what the loss of a machine would stop."""

    async def serve(self, stream: Stream, host: JobHost) -> None:
        from kairos_sdk.peers.messages import answer  # noqa: PLC0415 - an idle agent never needs it

        await answer(stream, lambda request: answer_request(host, request))
