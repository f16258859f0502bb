"""The job and the peer service `notify`. They load the rest of the plugin only once there is a destination."""
# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from kairos_core import ControlError, Finding, JobHost, PeerId, PeerService, Stream
from kairos_core.interfaces.supervision import JobWithParts, Supervisor
from kairos_notify.naming import NAME, destinations_key
lazy from kairos_notify.notifier import Notifier, publish_own_failure

_NOTIFIER = "notifier"
"""The part that checks this machine, and starts a further part for each destination."""


class NotifyJob(JobWithParts):
    """Publishes this machine's problems. On a sender, it also delivers the messages."""

    name = NAME

    def __init__(self) -> None:
        self._host: JobHost | None = None
        self._destinations = ""
        self._notifier: Notifier | None = None

    def start_parts(self, supervisor: Supervisor) -> None:
        self._destinations = destinations_key(supervisor.host)
        self._host = supervisor.host
        if not supervisor.host.is_bridge:
            supervisor.start(_NOTIFIER, partial(self._notify, supervisor))

    async def _notify(self, supervisor: Supervisor) -> None:
        host = supervisor.host
        me = host.me.peer
        while True:
            # An entry without a destination is left from before a restart, and must be deleted.
            await host.wait_until(lambda: host.signed_values(self._destinations) or me in host.cluster_entries(NAME))
            try:
                self._notifier = Notifier(supervisor)
                await self._notifier.run()
            except Exception:
                publish_own_failure(host, supervisor.full_name(_NOTIFIER))
                raise
            finally:
                self._notifier = None

    def examine(self) -> Sequence[Finding]:
        if self._host is None or not self._host.signed_values(self._destinations):
            return ()
        from kairos_notify.health import examine

        return list(examine(self._host))

    def answer(self, peer: PeerId, request: Mapping[str, Any]) -> Mapping[str, Any]:
        """Answer the request of a peer. Raises ControlError."""
        if request.get("request") == "ping":
            return {}
        if self._notifier is None:
            raise ControlError("it knows no destination")
        return self._notifier.answer(peer, request)


class NotifyService(PeerService):
    """Passes the requests of peers to the job."""

    async def serve(self, stream: Stream, host: JobHost) -> None:
        from kairos_sdk.peers.messages import answer

        async def handle(request: Mapping[str, Any]) -> Mapping[str, Any]:
            job = host.job(NAME)
            if not isinstance(job, NotifyJob):
                raise ControlError(f"it does not run the job {NAME!r}")
            if request.get("request") == "effects":
                from kairos_notify.effects import answer_request

                return await answer_request(host, stream.peer, request)
            return job.answer(stream.peer, request)

        await answer(stream, handle)
