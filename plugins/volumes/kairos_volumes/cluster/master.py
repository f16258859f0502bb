"""Follows the volumes in Kubernetes, tells their nodes, publishes their health, and starts the restores."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import time
from contextlib import suppress
from dataclasses import asdict
from datetime import datetime
from typing import TYPE_CHECKING, Any

from kairos_core import EngineError, KairosError, PeerId
from kairos_sdk.kubernetes.client import KubernetesClient, Watch
from kairos_sdk.peers.messages import Message, number
from kairos_volumes.cluster.listing import PAGE
from kairos_volumes.parts import Parts
from kairos_volumes.restore.restores import Restores
from kairos_volumes.topics import HEALTH, REPORTS, VOLUMES, is_online, of_master, report_key

if TYPE_CHECKING:
    from kairos_volumes.cluster.health import Facts
    from kairos_volumes.volume import Volume

logger = logging.getLogger(__name__)

REFRESH, RETRY = 60.0, 3.0
"""Seconds between two reads of the claims and their annotations while there are volumes, and after a failed read."""

PATIENCE = 7.0
"""Seconds that a request waits for the API server. The caller's own limit is a little higher."""

NAMESPACE, ON_BY_DEFAULT = "kube-system", "kairos-volumes-on-by-default"
"""The empty ConfigMap of a cluster that has had this plugin from its start."""


class Master:
    """Without volumes, this only watches for the first PersistentVolume, and loads nothing else."""

    def __init__(self, parts: Parts) -> None:
        self._parts, self._host = parts, parts.host
        self._watch = Watch("PersistentVolume", lambda item: item["metadata"].get("resourceVersion", ""))
        self._volumes: list[Volume] | None = None
        self._is_on_by_default = False
        self._since: dict[tuple[str, str], float] = {}
        self._is_stale, self._reading = asyncio.Event(), asyncio.Lock()
        self._restores = Restores(parts, self.connect, self._volume_of)

    async def run(self) -> None:
        machines = None
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._watch.run(self.connect, self._on_change))
                tasks.create_task(self._keep_reading())
                async for _ in self._host.changes():
                    if self._volumes:
                        if (seen := {(each.peer, each.node) for each in self._host.members()}) != machines:
                            machines = seen
                            self._is_stale.set()
                        self._update()
        finally:
            await self._restores.close()

    def _volume_of(self, uid: str) -> Volume | None:
        return next((each for each in self._volumes or () if each.uid == uid), None)

    def connect(self) -> KubernetesClient:
        """Return a client of this master's API server. Raises EngineError."""
        if (kubeconfig := self._host.kubeconfig) is None:
            raise EngineError("Kubernetes is not ready on this master")
        return KubernetesClient(kubeconfig.get_secret_value(), "kairos-volumes")

    async def is_cluster_new(self) -> bool:
        """Return True if the cluster was created while this agent ran. Raises EngineError."""
        namespace = await self.connect().get("Namespace", "", NAMESPACE) or {}
        created = namespace.get("metadata", {}).get("creationTimestamp")
        return bool(created) and datetime.fromisoformat(created).timestamp() >= int(self._parts.unix_started)

    def _on_change(self) -> None:
        self._is_stale.set()
        if self._parts.settings.storage_class and self._host.engine and self._host.engine.needs_storage_class:
            self._parts.start("storage_class").wake(has_volumes=bool(self._watch.objects))

    async def _keep_reading(self) -> None:
        await self._is_stale.wait()
        await self._mark_if_new()
        pause: float | None = None
        while True:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_stale.wait(), pause)
            self._is_stale.clear()
            if self._watch.objects or self._volumes or self._parts.me in self._host.published(VOLUMES):
                try:
                    await self._read()
                    pause = REFRESH if self._volumes else None
                except EngineError as error:
                    logger.debug("cannot list the volumes: %s", error)
                    pause = RETRY
                await asyncio.sleep(0.5)  # a burst of changes needs only one more read

    async def _mark_if_new(self) -> None:
        """Turn backups on if this agent has created the cluster. An older cluster waits for the operator's consent."""
        while True:
            with suppress(EngineError):
                if await self.is_cluster_new():
                    metadata = {"namespace": NAMESPACE, "name": ON_BY_DEFAULT}
                    await self.connect().apply({"kind": "ConfigMap", "metadata": metadata})
                return
            await asyncio.sleep(RETRY)

    async def _read(self) -> list[Volume]:
        from kairos_volumes.cluster.discovery import find_volumes  # noqa: PLC0415

        async with self._reading:
            members = [each for each in self._host.members() if each.cluster == self._host.me.cluster]
            self._is_on_by_default = await self.connect().get("ConfigMap", NAMESPACE, ON_BY_DEFAULT) is not None
            self._volumes = volumes = await find_volumes(self.connect(), members)
        self._since = {(each.uid, each.owner): self._since.get((each.uid, each.owner), time.time()) for each in volumes}
        if volumes or self._parts.me in self._host.published(VOLUMES):
            self._update()
        return volumes

    async def _read_patiently(self) -> list[Volume]:
        """Read the volumes for a command. The API server of a busy master is often unready for a few seconds."""
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            with suppress(EngineError):
                return await self._read()
            await asyncio.sleep(0.5)
        return await self._read()

    def _update(self) -> None:
        from kairos_volumes.cluster.health import summarize  # noqa: PLC0415

        volumes, cluster = self._volumes or [], self._host.cluster
        version = hashlib.sha256(repr((volumes, self._is_enabled())).encode()).hexdigest()[:16]
        entry = {"version": version, "owners": sorted({each.owner[-8:] for each in volumes if each.owner})}
        has_deputy = self._host.kubeconfig is None and cluster is not None and len(cluster.masters) > 1
        for topic, value in ((VOLUMES, entry), (HEALTH, summarize(self._facts(volumes)))):
            if self._host.published(topic).get(self._parts.me) != (wanted := None if has_deputy else value):
                with suppress(KairosError):  # the ledger is full, which the status shows
                    self._host.publish(topic, wanted)
        self._restores.update(is_responsible=of_master(self._host, VOLUMES)[0] == self._parts.me)

    def _is_enabled(self) -> bool:
        from kairos_volumes import orders  # noqa: PLC0415

        setting, ordered = self._parts.settings.enable, orders.read(self._host, "enable")
        return setting is not False and ((setting or self._is_on_by_default) if ordered is None else ordered is True)

    def _facts(self, volumes: list[Volume]) -> list[Facts]:
        from kairos_volumes.cluster.health import facts_of  # noqa: PLC0415

        members = {str(each.peer): each for each in self._host.members()}
        reports = {str(peer): entry for peer, entry in self._host.published(REPORTS).items()}
        shared = {"is_enabled": self._is_enabled(), "has_key": self._host.operator is not None, "unix_now": time.time()}
        short = {peer[-8:] for peer in members}
        return [
            facts_of(
                each,
                members.get(each.owner),
                reports.get(each.owner, {}).get(report_key(each.uid)),
                members=short,
                known_for=time.time() - self._since.get((each.uid, each.owner), time.time()),
                **shared,
            )
            for each in volumes
        ]

    async def on_volumes(self, caller: PeerId, request: Message) -> Message:
        """List the volumes for a node or a command. Raises KairosError."""
        from kairos_volumes.cluster.discovery import usable_nodes  # noqa: PLC0415

        start, claim = number(request, "skip"), request.get("claim")
        is_fresh = bool(request.get("is_fresh")) and start == 0
        volumes = await self._read_patiently() if is_fresh or self._volumes is None else self._volumes
        volumes = [each for each in volumes if claim in (None, "", each.claim)]
        volumes = [each for each in volumes if each.owner == str(caller) or not request.get("only_mine")]
        reply = {
            "volumes": [self._document(it) for it in self._facts(volumes[start:][:PAGE])],
            "more": len(volumes) > start + PAGE,
            "is_enabled": self._is_enabled(),
        }
        if claim and volumes and is_fresh:
            online = [each for each in self._host.members() if is_online(self._host, each.peer)]
            reply["nodes"] = await usable_nodes(
                self.connect(), [m for m in online if m.cluster == self._host.me.cluster], str(claim)
            )
        return reply

    def _document(self, it: Facts) -> dict[str, Any]:
        from kairos_volumes.cluster.health import problem_of  # noqa: PLC0415

        return {
            **asdict(it.volume),
            "is_online": it.is_online,
            "report": it.report and it.report._asdict(),
            "problem": (problem := problem_of(it)) and problem._asdict(),
            "progress": self._restores.progress(it.volume.uid),
        }
