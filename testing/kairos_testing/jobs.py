"""For authors of job plugins (background tasks of the agent): a fake node, and the conformance check."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import hkdf
from kairos_core.host.redaction import redacted
from kairos_core.interfaces import Engine
from kairos_core.interfaces.job import ClusterInfo, Job, JobHost, Member
from kairos_core.interfaces.supervision import JobWithParts
from kairos_core.model import EngineState, Finding, PeerId
from kairos_core.settings import SecretStr

END_TIMEOUT = 30.0
"""Seconds that a cancelled job may take to stop: as long as a service manager waits for the agent."""


class FakeJobHost(JobHost):
    """A fake node for a job. Set its attributes, then call `wake` to notify the job."""

    me: Member = Member(PeerId(bytes(32)), "node-1", "kairos")
    kubeconfig: SecretStr | None = None
    is_needed: bool = False
    cluster: ClusterInfo | None = None
    engine: Engine | None = None
    engine_state: EngineState = EngineState.ABSENT
    is_engine_pending: bool = False
    arguments_error: str = ""
    clock_offset: float = 0.0
    identity: Identity = Identity(bytes(32))
    operator: PeerId | None = None

    def __init__(self, state_directory: Path) -> None:
        self.state_directory = state_directory
        self.others: list[Member] = []
        self.topics: dict[str, dict[PeerId, Mapping[str, Any]]] = {}
        self.stored: dict[str, Any] = {}
        self.jobs: dict[str, Job] = {}
        self._changed = asyncio.Event()

    def wake(self) -> None:
        """Notify the job of a change, so that its `changes` iterator yields."""
        self._changed.set()
        self._changed = asyncio.Event()

    def network_secret(self, purpose: str) -> bytes:
        return hkdf(b"fake network", b"", purpose)

    def redact(self, text: str) -> str:
        return redacted(text)

    def job(self, name: str) -> Job | None:
        return self.jobs.get(name)

    def members(self) -> Sequence[Member]:
        return sorted((self.me, *self.others), key=lambda member: member.peer)

    def publish(self, topic: str, value: Mapping[str, Any] | None) -> None:
        entries = self.topics.setdefault(topic, {})
        if entries.pop(self.me.peer, None) != value:
            self.wake()
        if value is not None:
            entries[self.me.peer] = value

    def published(self, topic: str) -> Mapping[PeerId, Mapping[str, Any]]:
        return dict(self.topics.get(topic, {}))

    def values(self, prefix: str) -> Mapping[str, Any]:
        return {key.removeprefix(prefix): value for key, value in self.stored.items() if key.startswith(prefix)}

    async def changes(self) -> AsyncIterator[None]:
        while True:
            changed = self._changed
            yield
            await changed.wait()


@asynccontextmanager
async def running(job: Job, host: JobHost) -> AsyncIterator[None]:
    """Run a job for the duration of the context. Re-raises the job's exception on exit."""
    task = asyncio.create_task(job.run(host))
    try:
        yield
    finally:
        errors = list(job.errors.values()) if isinstance(job, JobWithParts) else []
        task.cancel()
        done, _ = await asyncio.wait({task}, timeout=END_TIMEOUT)
        assert done, "the job keeps running after it was cancelled"
        with suppress(asyncio.CancelledError):
            task.result()
        assert not errors, f"a part of the job fails: {errors}"


async def check_job(make: Callable[[], Job]) -> None:
    """Run the conformance check for a job plugin (a background task of the agent).

    The job must accept unusual machine names and leak no tasks. It must be possible to restart the job, and to remove
    it twice.
    """
    job = make()
    before = asyncio.all_tasks()
    with tempfile.TemporaryDirectory() as directory:
        host = FakeJobHost(Path(directory))
        host.others = [Member(PeerId(b"\1" * 32), "two\nlines \x1b[2J", "{", "192.0.2.1")]
        for _ in range(2):
            async with running(job, host):
                await asyncio.sleep(0.05)
                assert all(isinstance(finding, Finding) for finding in job.examine())
        await asyncio.sleep(0.01)  # abandoned generators are closed by tasks of their own
        assert asyncio.all_tasks() <= before, "the job has left a task running"
        make().remove()
        assert not make().remove(), "a second removal still finds something"
