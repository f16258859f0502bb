"""The job `images`. It loads the rest of the plugin only when the cluster has an image."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from kairos_core import ControlError, Job, JobHost, PeerService, Stream
from kairos_core.interfaces.job import ReservedPort
from kairos_core.interfaces.supervision import JobWithParts, Supervisor
from kairos_images.settings import NAME, PORT, USES, ImageSettings, prefix
lazy from kairos_images.library import Library


class ImagesJob(JobWithParts):
    """Holds pushed images, and serves them to this node's container runtime."""

    name = NAME

    def __init__(self, settings: ImageSettings | None = None) -> None:
        self._quota = (settings or ImageSettings()).quota_mb * 1_000_000
        self._library: Library | None = None

    def start_parts(self, supervisor: Supervisor) -> None:
        self._library = None
        if (supervisor.host.state_directory / NAME).exists():
            self.library()
        else:
            supervisor.start("start", partial(self._wait_for_images, supervisor.host))

    def start_due_parts(self) -> None:
        if self.supervisor and self._library is None and _has_images(self.supervisor.host):
            self.library()

    async def _wait_for_images(self, host: JobHost) -> None:
        await host.wait_until(lambda: _has_images(host))
        self.library()

    @property
    def is_unused(self) -> bool:
        """True if the job is running, and this machine knows no image."""
        return self.supervisor is not None and self._library is None

    def library(self) -> Library:
        """Return this machine's images. Raises ControlError unless the job is running."""
        if self.supervisor is None:
            raise ControlError("the agent is still starting. Try again in a few seconds")
        if self._library is None:
            self._library = Library(self.supervisor.host, self._quota)
            self._library.start(self.supervisor)
        return self._library

    def reserved_ports(self) -> Sequence[ReservedPort]:
        return [ReservedPort(f"{PORT}/tcp", "pushed images")]


def _has_images(host: JobHost) -> bool:
    return bool(host.signed_values(prefix(host.me.cluster))) or _has_report(host)


def _has_report(host: JobHost) -> bool:
    """Workloads may still name images after the last one was removed."""
    return host.cluster is not None and not host.cluster.masters.isdisjoint(host.cluster_entries(USES))


def images_job(job: Job | None) -> ImagesJob:
    """Return a node's job `images`. Raises ControlError if the node does not run it."""
    if not isinstance(job, ImagesJob):
        raise ControlError("this agent does not run the job 'images'. Add it to p2p.plugins.jobs, and restart it")
    return job


class ImagesService(PeerService):
    """Passes the requests of peers to the job."""

    async def serve(self, stream: Stream, host: JobHost) -> None:
        from kairos_sdk.peers.messages import answer  # noqa: PLC0415 - many clusters never need it

        await answer(stream, lambda request: images_job(host.job(NAME)).library().handle(stream, request))
