"""The job `failover`. Only masters load the rest of the plugin."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from kairos_core import ControlError, Finding, Job, JobHost, PeerService, Stream
from kairos_failover.settings import NAME, FailoverSettings
from kairos_sdk.text import clean

if TYPE_CHECKING:
    from kairos_failover.master import Master


class FailoverJob(Job):
    """On a master, replaces the pods of lost machines."""

    def __init__(self, settings: FailoverSettings | None = None) -> None:
        self._settings = settings or FailoverSettings()
        self._master: Master | None = None

    async def run(self, host: JobHost) -> None:
        if host.is_bridge:
            return
        await host.wait_until(lambda: host.kubeconfig)
        from kairos_failover.master import Master  # noqa: PLC0415 - only masters need it

        self._master = Master(host, self._settings)
        try:
            await self._master.run()
        finally:
            self._master = None

    def examine(self) -> Sequence[Finding]:
        return self._master.examine() if self._master else ()

    async def risks(self, machine: str) -> Sequence[Finding]:
        """Return what the loss of a machine would stop, or with "" that of any machine. Raises KairosError."""
        if self._master is None:
            raise ControlError("it is not a ready master")
        return await self._master.surveyor.findings(machine)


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
