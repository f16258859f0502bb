"""The job `images`. It loads the rest of the plugin only when the cluster has an image."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING

from kairos_core import ControlError, Finding, Job, JobHost, Metric, PeerService, Stream
from kairos_core.interfaces.job import ReservedPort
from kairos_images.settings import NAME, PORT, USES, ImageSettings, prefix

if TYPE_CHECKING:
    from kairos_images.library import Library


class ImagesJob(Job):
    """Holds pushed images, and serves them to this node's container runtime."""

    def __init__(self, settings: ImageSettings | None = None) -> None:
        self._quota = (settings or ImageSettings()).quota_mb * 1_000_000
        self._running: tuple[JobHost, asyncio.TaskGroup] | None = None
        self._library: Library | None = None

    async def run(self, host: JobHost) -> None:
        try:
            async with asyncio.TaskGroup() as tasks:
                self._running = host, tasks
                if not (host.state_directory / NAME).exists():
                    await host.wait_until(lambda: _has_images(host))
                self.library()
        finally:
            self._running = self._library = None

    @property
    def is_unused(self) -> bool:
        """True if the job is running, and this machine knows no image."""
        return self._running is not None and self._library is None

    def library(self) -> Library:
        """Return this machine's images. Raises ControlError unless the job is running."""
        if self._running is None:
            raise ControlError("the agent is still starting. Try again in a few seconds")
        if self._library is None:
            from kairos_images.library import Library  # noqa: PLC0415 - many clusters never need it

            host, tasks = self._running
            self._library = Library(host, tasks, self._quota)
            tasks.create_task(self._library.run())
        return self._library

    def examine(self) -> Sequence[Finding]:
        if self._running and self._library is None and _has_images(self._running[0]):
            self.library()  # a command may ask a new bridge before `run` has noticed them
        return list(self._library.findings()) if self._library else ()

    def reserved_ports(self) -> Sequence[ReservedPort]:
        return [ReservedPort(f"{PORT}/tcp", "pushed images")]

    def metrics(self) -> Sequence[Metric]:
        return self._library.metrics() if self._library else ()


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
