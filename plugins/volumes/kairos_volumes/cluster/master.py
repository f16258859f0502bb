"""Follows the volumes in Kubernetes, tells their nodes, publishes their health, and starts the restores."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from kairos_core import EngineError, PeerId, Severity
from kairos_sdk.kubernetes.cache import cache_of, findings_of
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.tables import Table
from kairos_sdk.peers.messages import Message
from kairos_volumes.cluster import outlines
from kairos_volumes.cluster.enabling import DISABLED, NAMESPACE, is_enabled, keep_mark
from kairos_volumes.restore.restores import Restores
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.topics import VOLUMES, of_master

if TYPE_CHECKING:
    from kairos_volumes.cluster.tracker import Tracker
    from kairos_volumes.volume import Volume

REFRESH = 60.0
"""Seconds between two checks whether a backup has become late. A check reads nothing from Kubernetes."""

REST = 0.1
"""Seconds between two updates, so that a burst of changes needs only a few."""

RESTS = 4
"""A costly update is followed by a rest of this many times its CPU time, which the agent's other work then gets."""

PATIENCE = 7.0
"""Seconds that a request waits for the API server. The caller's own limit is a little higher."""


class Master:
    """Without volumes, this only watches for the first PersistentVolume, and loads little else."""

    def __init__(self, parts: SharedParts) -> None:
        self._parts = parts
        self._host = parts.host
        self._tables: tuple[Table[Any], ...] = ()
        self._tracker: Tracker | None = None
        self._is_empty = False  # it is known that there are no volumes
        self._requests = 0
        self._next_check = 0.0
        self._is_stale = asyncio.Event()
        self._restores = Restores(parts, self.connect, self._volume_of)

    async def run(self) -> None:
        try:
            async with (
                cache_of(self._host).follow(outlines.VOLUMES, self._wake) as volumes,
                asyncio.TaskGroup() as tasks,
            ):
                tasks.create_task(self._follow_ledger())
                self._tables = (volumes,)
                await self._until(lambda: volumes.is_synced)
                tasks.create_task(keep_mark(self._host, self.connect))
                if self._parts.settings.storage_class and self._host.engine and self._host.engine.needs_storage_class:
                    self._parts.start("storage_class")
                while True:
                    await self._until(lambda: self._must_look(volumes))
                    await self._look(volumes)
        finally:
            self._tables = ()
            self._is_empty = False
            await self._restores.close()

    def connect(self) -> KubernetesClient:
        """Return a client of this master's API server. Raises EngineError."""
        if (kubeconfig := self._host.kubeconfig) is None:
            raise EngineError("Kubernetes is not ready on this master")
        return KubernetesClient(kubeconfig.get_secret_value(), "kairos-volumes")

    async def on_volumes(self, caller: PeerId, request: Message) -> Message:
        """List the volumes for a node or a command. Raises KairosError."""
        await self._wait_for_volumes(is_fresh=bool(request.get("is_fresh")) and not request.get("skip"))
        if self._tracker is not None:
            from kairos_volumes.cluster.answers import Answers  # noqa: PLC0415 - only a master with volumes needs it

            reply = await Answers(self._host, self._tracker, self._restores).answer(caller, request)
        else:
            has_mark = await self.connect().get("ConfigMap", NAMESPACE, DISABLED) is not None
            is_on = is_enabled(self._parts, has_mark=has_mark)
            reply = {"volumes": [], "more": False, "is_enabled": is_on}
        if request.get("with_uid"):
            namespace = await self.connect().get("Namespace", "", NAMESPACE) or {}
            return {**reply, "cluster_uid": namespace.get("metadata", {}).get("uid")}
        return reply

    def _volume_of(self, uid: str) -> Volume | None:
        return self._tracker.inventory.by_uid.get(uid) if self._tracker else None

    def _wake(self, _: object = None) -> None:
        if self._tables and (self._tables[0].error or self._tables[0].has(outlines.BOUND)):
            self._is_empty = False  # after an error, the cluster may come back from a backup
        self._is_stale.set()

    async def _follow_ledger(self) -> None:
        async for _ in self._host.changes():
            if self._tracker or self._host.cluster_entries(VOLUMES):
                self._wake()

    def _must_look(self, volumes: Table[Object]) -> bool:
        """A claim that is lost, or in a restore, has no PersistentVolume. Look for those if there has been a volume."""
        is_asked = bool(self._requests or self._host.cluster_entries(VOLUMES) or volumes.problems)
        return not volumes.error and (volumes.has(outlines.BOUND) or (is_asked and not self._is_empty))

    async def _look(self, volumes: Table[Object]) -> None:
        """Follow the volumes until there are none."""
        cache = cache_of(self._host)
        async with (
            cache.follow(outlines.CLAIMS, self._wake) as claims,
            cache.follow(outlines.SAVED, self._wake) as saved,
        ):
            self._tables = volumes, claims, saved

            def has_volumes() -> bool:
                return volumes.has(outlines.BOUND) or bool(saved.objects) or claims.has(outlines.LOST)

            await self._until(lambda: has_volumes() or not any(table.error for table in self._tables))
            if has_volumes():
                await self._track(has_volumes)
            self._tables = (volumes,)
            self._is_empty = not volumes.error and not has_volumes()

    async def _track(self, has_volumes: Callable[[], bool]) -> None:
        from kairos_volumes.cluster.tracker import track  # noqa: PLC0415 - only a master with volumes needs it

        async with track(self._parts, self._wake) as tracker, asyncio.TaskGroup() as tasks:
            recording = tasks.create_task(tracker.keep_recording())
            self._tracker = tracker
            self._tables = tracker.tables
            try:
                await self._until(lambda: tracker.is_current and not has_volumes() and not tracker.inventory.volumes)
            finally:
                self._tracker = None
                recording.cancel()

    async def _until(self, condition: Callable[[], bool]) -> None:
        """Keep the ledger entries and the restores current, until a condition holds."""
        while True:
            self._is_stale.clear()
            began = time.thread_time()
            self._update()
            if condition():
                return
            await asyncio.sleep(max(REST, RESTS * (time.thread_time() - began)))
            with suppress(TimeoutError):
                async with asyncio.timeout(self._pause()):
                    await self._is_stale.wait()

    def _pause(self) -> float | None:
        """Return the seconds after which an update is needed, even without a change."""
        if self._tracker is None:
            return None
        return 1.0 if self._tracker.is_waiting else self._next_check - time.monotonic()

    def _update(self) -> None:
        tracker = self._tracker
        if tracker is not None:
            has_time_passed = time.monotonic() >= self._next_check
            if has_time_passed:
                self._next_check = time.monotonic() + REFRESH
            tracker.update(has_time_passed=has_time_passed)
        is_known = tracker.is_complete if tracker else self._is_empty
        findings = list(dict.fromkeys(each for table in self._tables for each in findings_of(table, time.monotonic())))
        failure = next((each for each in findings if each.verdict is Severity.WRONG), None)
        notes = [each for each in findings if each.verdict is not Severity.WRONG]
        has_entry = self._parts.me in self._host.cluster_entries(VOLUMES)
        if has_entry or tracker or findings:
            from kairos_volumes.cluster import entries  # noqa: PLC0415 - only a master with volumes needs it

            if entries.has_deputy(self._host, is_failing=failure is not None):
                entries.withdraw(self._host)
            elif is_known or failure:
                notes += tracker.findings() if tracker else ()
                entries.publish(self._host, tracker.summary if tracker else None, notes, failure)
        if has_entry or tracker:
            is_responsible = of_master(self._host, VOLUMES)[0] == self._parts.me
            self._restores.update(is_responsible=is_responsible, is_known=is_known)

    async def _wait_for_volumes(self, *, is_fresh: bool) -> None:
        """Wait until the volumes are known. A busy API server is often unready for seconds. Raises EngineError."""
        deadline = time.monotonic() + PATIENCE
        self._requests += 1
        try:
            while why := await self._why_unknown(is_fresh=is_fresh):
                if time.monotonic() >= deadline:
                    raise EngineError(why)
                self._wake()
                await asyncio.sleep(REST)
        finally:
            self._requests -= 1

    async def _why_unknown(self, *, is_fresh: bool) -> str:
        if is_fresh and not any(table.error for table in self._tables):
            try:  # a server that has lost its quorum may keep its watches open
                await self.connect().get("Namespace", "", NAMESPACE)
            except EngineError as error:
                return str(error)
        if self._tracker is not None:
            self._tracker.update()
        is_known = self._tracker.is_complete if self._tracker else self._is_empty
        errors = [
            f"cannot list the objects of the kind {each.kind}: {each.error}" for each in self._tables if each.error
        ]
        if is_known and not (is_fresh and errors):
            return ""
        return errors[0] if errors else "this master is still reading the volumes. Try again"
