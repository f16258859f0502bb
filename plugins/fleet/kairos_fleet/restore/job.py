"""The background job that prepares this node to restore a backup, move a master or add masters, and then cleans up."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING

from kairos_core import ClusterInfo, EngineState, Finding, Job, JobHost, KairosError
from kairos_core.interfaces.job import Activity
from kairos_fleet.restore.data_check import DataCheck
from kairos_fleet.restore_requests import (
    MAX_MESSAGE,
    NO_RELEASE,
    PREFIX,
    REBUILD_PREFIX,
    TOPIC,
    NoReleaseError,
    Progress,
    Request,
    State,
    Task,
    read_requests,
)
from kairos_fleet.staging import Staging

if TYPE_CHECKING:
    from kairos_fleet.restore.pause_expiry import Pause

logger = logging.getLogger(__name__)

ORDER_TIMEOUT = 30.0
"""Seconds for which a decrypted backup waits for the order to restore it. A running command sends that at once."""


class RestoreJob(Job):
    """Carries out the restore commands' requests to this node, one at a time, and publishes the progress."""

    def __init__(self) -> None:
        self.host: JobHost | None = None
        self._progress = Progress()
        self._request: Request | None = None
        self._pause: tuple[Pause, asyncio.Task[None]] | None = None

    async def run(self, host: JobHost) -> None:
        self.host = host
        self._request = None
        self._pause = None
        staging = Staging(host.state_directory)
        entry = host.cluster_entries(TOPIC).get(host.me.peer)
        self._progress = Progress.from_json(entry or {})
        self._clear_abandoned_work(host)
        await staging.load()
        async with asyncio.TaskGroup() as tasks:
            work: asyncio.Task[None] | None = None
            cleaning: asyncio.Task[None] | None = None
            rejoining: asyncio.Task[None] | None = None
            origin: str | None = None
            check = DataCheck(host, tasks, partial(self._publish_result, host))
            async for _ in host.changes():
                if (cluster := host.cluster) is None:
                    continue
                if origin not in (None, cluster.origin):
                    if rejoining is not None:
                        rejoining.cancel()
                    rejoining = tasks.create_task(_rejoin(host))
                has_expired = origin is None and entry is None  # after a day without power, no change is recent
                origin = cluster.origin
                self._follow_pause(host, cluster, tasks)
                if (request := _request_for(host, cluster, self._request)) != self._request:
                    if work is not None and self._request is not None and self._request.task in _INTERRUPTIBLE:
                        work.cancel()  # other tasks change the datastore, and must run to their end
                    self._request = request
                    work = tasks.create_task(self._answer(host, staging, request, work))
                needs_check = cluster.origin in staging.staged or _has_grown(host, cluster)
                check.follow(cluster.generation if _serves(host, cluster) else None, is_needed=needs_check)
                self._publish_state(host, cluster, check, has_expired=has_expired)
                if (staged := staging.staged.get(cluster.origin)) and not cluster.has_data:
                    host.offer_snapshot(cluster.origin, *staged)
                if staged and check.has_passed and (cleaning is None or cleaning.done()):
                    cleaning = tasks.create_task(_clean_up(host, staging, cluster.origin))
                needed = cluster.origin if host.me.peer in cluster.masters else ""
                await staging.keep_only({needed, request.id if request else ""})

    def _follow_pause(self, host: JobHost, cluster: ClusterInfo, tasks: asyncio.TaskGroup) -> None:
        if self._pause and not (cluster.is_paused and self._pause[0].generation == cluster.generation):
            self._pause[1].cancel()
            self._pause = None
        if self._pause is None and cluster.is_paused and host.me.peer in cluster.masters:
            from kairos_fleet.restore.pause_expiry import Pause  # noqa: PLC0415 - most masters never pause

            pause = Pause(host, cluster.id, cluster.generation)
            on_hold = partial(self._publish, host, held_pause=cluster.generation)
            self._pause = pause, tasks.create_task(pause.watch(on_hold))

    def _publish_state(self, host: JobHost, cluster: ClusterInfo, check: DataCheck, *, has_expired: bool) -> None:
        generation = cluster.generation if cluster.has_data else 0
        is_new = self._progress.is_starting or (generation != self._progress.generation and not has_expired)
        self._publish(
            host,
            generation=generation,
            has_data=cluster.has_data,
            is_ready=check.has_passed,
            is_starting=cluster.has_data and is_new and not (check.has_passed or check.mismatch),
            checks_data=cluster.has_data,
            mismatch=check.mismatch,
        )

    def _publish_result(self, host: JobHost, check: DataCheck) -> None:
        self._publish(host, is_ready=check.has_passed, is_starting=False, mismatch=check.mismatch)

    def examine(self) -> Sequence[Finding]:
        if (host := self.host) is None or host.cluster is None or not host.signed_values(REBUILD_PREFIX):
            return ()
        from kairos_fleet.restore.unfinished import unfinished_rebuild  # noqa: PLC0415 - most clusters never need it

        return tuple(unfinished_rebuild(host))

    def activities(self) -> Sequence[Activity]:
        if (host := self.host) is None or (cluster := host.cluster) is None:
            return ()
        request = _latest_request(host, cluster)
        if request is None and not cluster.is_paused:
            return ()
        from kairos_fleet.restore.activities import restore_activity  # noqa: PLC0415 - most clusters never need it

        members = {each.peer: each for each in host.cluster_members()}
        progress = {peer: Progress.from_json(entry) for peer, entry in host.cluster_entries(TOPIC).items()}
        activity = restore_activity(cluster, request, members, progress)
        return [activity] if activity else []

    async def _answer(
        self, host: JobHost, staging: Staging, request: Request | None, previous: asyncio.Task[None] | None
    ) -> None:
        """Carry out a request of a restore, move or grow command, after the previous request has ended."""
        if previous is not None:
            await asyncio.wait([previous])
            self._clear_abandoned_work(host)
        if request is None or request != self._request:
            return
        if self._progress.request != request.id:  # else it was answered before a restart
            await self._carry_out(host, staging, request)
        if request.task is Task.STAGE and not request.is_test and self._progress.state == State.DONE:
            await self._await_order(host, staging, request)

    async def _carry_out(self, host: JobHost, staging: Staging, request: Request) -> None:
        from kairos_fleet.restore.tasks import carry_out  # noqa: PLC0415 - most nodes never get a request

        self._publish(host, request=request.id, state=State.WORKING.value, message="", code="")
        try:
            if request.task is Task.FINAL_BACKUP and not request.has_lease and self._pause:
                await self._pause[0].hold()
            result = await carry_out(
                request, host, staging, lambda text: self._publish(host, message=text[:MAX_MESSAGE])
            )
        except (KairosError, OSError) as error:
            logger.error("%s failed: %s", _TITLES[request.task], error)
            code = NO_RELEASE if isinstance(error, NoReleaseError) else "other"
            message = str(error)[:MAX_MESSAGE]
            self._publish(host, request=request.id, state=State.FAILED.value, message=message, code=code)
        else:
            self._publish(host, request=request.id, state=State.DONE.value, message=result)

    async def _await_order(self, host: JobHost, staging: Staging, request: Request) -> None:
        """Delete a decrypted backup if its command has died. Decrypt it again if the order was only delayed."""
        try:
            async with asyncio.timeout(ORDER_TIMEOUT):
                await _until_ordered(host, request)
        except TimeoutError:
            await staging.discard(request.id)
            logger.info("the restore was not ordered, so the decrypted backup is deleted")
            await _until_ordered(host, request)
        if request.id not in staging.staged:
            await self._carry_out(host, staging, request)

    def _clear_abandoned_work(self, host: JobHost) -> None:
        """Stop reporting work that a withdrawn request or a restart has ended. Call this only while none runs."""
        if self._progress.state == State.WORKING:
            self._publish(host, request="", state="")

    def _publish(self, host: JobHost, **changes: object) -> None:
        progress = replace(self._progress, **changes)  # type: ignore[arg-type]
        if progress != self._progress or (progress != Progress() and host.me.peer not in host.cluster_entries(TOPIC)):
            self._progress = progress
            host.publish(TOPIC, asdict(progress))


_TITLES = {
    Task.STAGE: "preparing the restore",
    Task.FINAL_BACKUP: "the final backup",
    Task.PREPARE_GROWTH: "preparing for more masters",
    Task.CHECK_APPLICATIONS: "the check of the applications",
}

_INTERRUPTIBLE = (Task.STAGE, Task.CHECK_APPLICATIONS)


def _latest_request(host: JobHost, cluster: ClusterInfo) -> Request | None:
    return Request.from_json(read_requests(host, PREFIX).get(cluster.id))


def _serves(host: JobHost, cluster: ClusterInfo) -> bool:
    return cluster.has_data and host.engine_state is EngineState.READY and not cluster.is_paused


def _has_grown(host: JobHost, cluster: ClusterInfo) -> bool:
    """Return True if this node has prepared its datastore for the masters of this generation."""
    request = _latest_request(host, cluster)
    if request is None or request.task is not Task.PREPARE_GROWTH:
        return False
    return request.node == str(host.me.peer) and request.generation + 1 == cluster.generation


def _request_for(host: JobHost, cluster: ClusterInfo, current: Request | None) -> Request | None:
    """Return the request to this node. One that has led to a restore lasts until the node has restored the data."""
    request = _latest_request(host, cluster)
    if request is None or request.node != str(host.me.peer):
        return None
    is_ordered = request == current and request.id == cluster.origin and not cluster.has_data
    return request if request.generation == cluster.generation or is_ordered else None


async def _until_ordered(host: JobHost, request: Request) -> None:
    await host.wait_until(lambda: host.cluster is not None and host.cluster.origin == request.id)


async def _clean_up(host: JobHost, staging: Staging, origin: str) -> None:
    """After a restore, delete revoked accounts, and then the restored snapshot.

    The snapshot is deleted last, because its presence shows that the cleanup is not finished.
    """
    from kairos_fleet.restore.accounts import revoke_again  # noqa: PLC0415

    await revoke_again(host)
    await staging.discard(origin)


async def _rejoin(host: JobHost) -> None:
    from kairos_fleet.restore.rejoin import rejoin  # noqa: PLC0415 - most nodes never see a restore

    await rejoin(host)
