"""Stops the pods that a restored cluster does not know, before their successors can start.

A kubelet starts the pods of the backup as soon as it sees them, while others of the same name or with the same volume
may still run. And a kubelet that has restarted gives an unknown pod no grace period. So the first master asks each
machine, after it has restored the data and before its API server starts:

    running-pods   the answer has the UIDs of the machine's "pods", or null if its engine cannot tell
    stop-pods      stop these "pods", which the backup lacks, or all with "loses_node". Answered like `Fleet.poll`

Replicas (see `RunningPods.stop`) keep serving until their kubelet ends them, or until just before it restarts.
A worker loses its Node if it is a master in the backup, or was one until the restore. So it stops all its pods.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Coroutine
from functools import partial
from typing import Any

from kairos_core import ClusterInfo, EngineError, JobHost, KairosError, Member, Role, Stream
from kairos_fleet.inventory.publisher import Inventory
from kairos_fleet.messages import Message, ask
from kairos_fleet.restore_requests import TOPIC, Progress
from kairos_fleet.settings import RESTORES_IN_PLACE
from kairos_fleet.workloads.restored import RestoredWorkloads, read_stored
from kairos_sdk.datastore.stored_workloads import StoredWorkloads
from kairos_sdk.errors import OperationError
from kairos_sdk.host.blocking import finish_in_thread

logger = logging.getLogger(__name__)

PATIENCE = 120.0
"""Seconds for which the first master repeats a failed request. One broken machine must not prevent a restore."""

RETRY = 1.0
"""Seconds between two attempts."""

type Poll = Callable[[str, Callable[[], Coroutine[Any, Any, Any]]], Awaitable[Message]]


class RestoredPods:
    """Both sides of these requests. `poll` is `Fleet.poll`."""

    def __init__(self, host: JobHost, inventory: Inventory, poll: Poll) -> None:
        self._host = host
        self._inventory = inventory
        self._poll = poll
        self._pods = host.engine.running_pods() if host.engine else None
        self._unknown: set[str] = set()  # the UIDs of this machine's pods that the backup lacks
        self._stopping = asyncio.Lock()
        self._was_running = False  # Kubernetes, before a request that may have stopped it

    async def run(self) -> None:
        """Take the steps for which no master asks, until cancelled."""
        host = self._host
        origin = ""
        async for _ in host.changes():
            masters = self._restored_masters()
            try:
                if masters and host.cluster and origin != host.cluster.origin:
                    origin = host.cluster.origin
                    await self._stop(())  # a former master may have been off during the restore
                if self._was_running and any(each.is_ready for each in masters):
                    self._was_running = False
                    await self._start_worker()
            except EngineError as error:
                logger.warning("cannot follow the restore: %s", error)

    async def _start_worker(self) -> None:
        if self._host.me.role is Role.WORKER and not await self._is_running():
            async with self._host.engine_maintenance("starting after the restore"):
                pass  # the end of a maintenance starts Kubernetes

    async def before_start(self, cluster: ClusterInfo) -> None:
        """Stop the unknown pods that still run here. A first master waits for all machines. Raises KairosError."""
        if cluster.has_data and RestoredWorkloads.load(self._host.state_directory, cluster.origin) is None:
            await self._stop_everywhere(cluster)
        async with self._stopping:
            try:
                if self._pods:
                    await self._pods.stop(self._unknown)
            except EngineError as error:  # the kubelet ends them too
                logger.warning("cannot stop the pods that the backup lacks: %s", error)
            self._unknown = set()

    async def serve(self, stream: Stream, request: Message) -> Message:
        """Answer a request of the first master. Raises KairosError."""
        cluster = self._host.cluster
        if cluster is None or stream.peer not in cluster.masters or request.get("origin") != cluster.origin:
            raise OperationError("this machine has not heard of that restore yet")
        return await self._answer(request)

    async def _answer(self, request: Message) -> Message:
        self._was_running = self._was_running or await self._is_running()
        if isinstance(uids := request.get("pods"), list):
            stop = partial(self._stop, set(map(str, uids)), loses_node=request.get("loses_node") is True)
            return await self._poll(f"stop-pods {request['origin']}", stop)
        running = await self._pods.uids() if self._pods else None
        return {"pods": None if running is None else sorted(running)}

    async def _stop(self, unknown: Collection[str], *, loses_node: bool = False) -> None:
        cluster = self._host.cluster
        if self._pods is None or cluster is None:
            return
        async with self._stopping:
            if loses_node or (cluster.has_outdated_data and self._host.me.peer not in cluster.masters):
                await self._pods.stop(await self._pods.uids() or ())
            else:
                self._unknown |= set(unknown)
                await self._pods.stop(unknown, except_replicas=True)

    async def _stop_everywhere(self, cluster: ClusterInfo) -> None:
        host = self._host
        stored = await asyncio.to_thread(read_stored, host.state_directory, cluster.origin)
        if stored is None:  # another master has restored the backup
            return
        machines = self._inventory.machines()
        able = {peer for peer, each in machines.items() if RESTORES_IN_PLACE in each.accepts} | {host.me.peer}
        members = [each for each in host.cluster_members() if each.node and each.peer in able]
        answers = await asyncio.gather(*(self._stop_on(each, cluster, stored) for each in members))
        running = {each.node.lower(): uids for each, uids in zip(members, answers, strict=True) if uids is not None}
        absent = {uid for uid, node in stored.pods.items() if node in running and uid not in running[node]}
        missing = sorted(absent.difference(stored.finished))
        restored = RestoredWorkloads(origin=cluster.origin, missing_pods=missing, applications=stored.applications)
        await finish_in_thread(restored.save, self._host.state_directory)

    async def _stop_on(self, member: Member, cluster: ClusterInfo, stored: StoredWorkloads) -> set[str] | None:
        """Make a machine stop the pods that the backup lacks. Return all that it had, or None if it does not tell."""
        origin = cluster.origin
        loses_node = member.node.lower() in stored.masters and member.peer not in cluster.masters
        deadline = time.monotonic() + PATIENCE
        while self._host.is_online(member.peer):
            try:
                listed = (await self._ask(member, {"request": "running-pods", "origin": origin})).get("pods")
                if not isinstance(listed, list):
                    return None
                running = set(map(str, listed))
                unknown = [] if cluster.has_external_datastore else sorted(running.difference(stored.pods))
                request = {"request": "stop-pods", "origin": origin, "pods": unknown, "loses_node": loses_node}
                while (await self._ask(member, request)).get("done") is False:
                    logger.info("waiting for the pods on %s that the backup lacks to stop", member.name)
                return running
            except KairosError as error:
                if time.monotonic() > deadline:
                    logger.error("%s has not stopped the pods that the backup lacks: %s", member.name, error)
                    break
            await asyncio.sleep(RETRY)
        return None

    async def _ask(self, member: Member, request: Message) -> Message:
        if member.peer == self._host.me.peer:
            return await self._answer(request)
        return await ask(self._host, member.peer, request)

    async def _is_running(self) -> bool:
        service = await self._host.engine.service() if self._host.engine else None
        return service is not None and await service.is_running()

    def _restored_masters(self) -> list[Progress]:
        """Return the progress of the masters that have the data of the present generation."""
        cluster = self._host.cluster
        if cluster is None:
            return []
        entries = self._host.cluster_entries(TOPIC)
        reports = (Progress.from_json(entries[peer]) for peer in cluster.masters & entries.keys())
        return [each for each in reports if each.generation == cluster.generation]
