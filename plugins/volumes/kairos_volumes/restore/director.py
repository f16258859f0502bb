"""Directs one restore from a master. Each step can be repeated, so another master continues after a power cut.

1. The target restores the files beside the volume. A failure up to here has not touched the pods.
2. The PersistentVolume is saved in a ConfigMap and deleted, so no pod with its claim can start. The pods are deleted.
3. For a move, the old machine takes a last backup, and the target catches up.
4. The target puts the files in place.
5. The PersistentVolume is created again for the target's node. Kubernetes binds the claim, and starts the pods.

After a failure in steps 2 to 4, the original PersistentVolume comes back.

A restore of the cluster can bring back a PersistentVolume from before the order. The order then runs again, with step 2
first, and points it at the target. If the target is gone, the volume is stranded: its old node's directory is stale.
Source: kubernetes.io, concepts/storage/persistent-volumes; `syncBoundClaim` in Kubernetes' pv_controller.go.
"""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

from kairos_core import EngineError, KairosError, PeerId, TransportError
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.peers.messages import Message
from kairos_sdk.text import clean
from kairos_volumes.cluster.claims import (
    MACHINES,
    RESTORE,
    Object,
    annotations_of,
    path_of,
    successor_of,
    users_of,
    with_owner,
)
from kairos_volumes.orders import Restore
from kairos_volumes.parts import Parts
from kairos_volumes.record import Record
from kairos_volumes.restore.saved_volumes import NAMESPACE, SAVED, is_current, saved_volume
from kairos_volumes.topics import is_online

logger = logging.getLogger(__name__)

PATIENCE, STOP_TIME, PAUSE = 120.0, 900.0, 0.5
"""Seconds that a machine may be unreachable, that pods may take to stop, and between two checks."""

_VOLUME, _HOST_NAME = "PersistentVolume", "kubernetes.io/hostname"


class Refused(OperationError):
    """A machine has not carried out a step, and has changed nothing."""


class Director:
    """`progress` describes the current step. `changed` is awaited after each change that the nodes must know."""

    def __init__(
        self,
        parts: Parts,
        order: Restore,
        connect: Callable[[], KubernetesClient],
        changed: Callable[[], Awaitable[object]],
    ) -> None:
        self.order, self.progress = order, "starting"
        self._parts, self._connect, self._changed = parts, connect, changed
        self._target, self._saved_as = PeerId.parse(order.target), f"kairos-volume-{order.uid}"
        self._must_finish = False  # the target may have begun to replace the directory

    async def run(self) -> None:
        """Carry out the order, and record the outcome on the PersistentVolume."""
        while True:
            try:
                await self._attempt(self._connect())
                await self._changed()
                return
            except Exception as error:  # the pods may be stopped, so this must never give up
                if self.progress != (progress := f"waiting for Kubernetes: {error}"):
                    logger.warning(
                        "restore of %s: %s", self.order.claim, error, exc_info=not isinstance(error, KairosError)
                    )
                self.progress = progress
            await asyncio.sleep(4 * PAUSE)

    async def _attempt(self, api: KubernetesClient) -> None:
        order, present = self.order, await api.get(_VOLUME, "", self.order.volume)
        config_map = await api.get("ConfigMap", NAMESPACE, self._saved_as)
        if config_map and not ((saved := saved_volume(config_map)) and is_current(saved, present)):
            await api.remove(config_map)
            config_map = None
        original = saved_volume(config_map) or present
        if original is None or (not config_map and annotations_of(original).get(RESTORE, "").startswith(order.id)):
            return
        self._must_finish = config_map is not None and config_map["data"].get("swapping") == order.id
        try:
            wanted = await self._restore(api, original)
        except OperationError as error:
            logger.warning("the restore of the volume %s has failed: %s", order.claim, error)
            with suppress(KairosError):
                await self._parts.ask(self._target, {"request": "abort", "order": order.id})
            wanted = successor_of(original, f"{order.id} failed {error}")
            if self._is_repeated() and not is_online(self._parts.host, self._target):
                wanted["metadata"]["annotations"][MACHINES] = with_owner(original, order.target)
        if config_map := await api.get("ConfigMap", NAMESPACE, self._saved_as):
            await self._delete_volume(api, original)
            await api.create(wanted)
            await api.remove(config_map)
            await self._wake_claim(api, wanted)
        else:
            await api.patch(_VOLUME, "", order.volume, {"metadata": {"annotations": wanted["metadata"]["annotations"]}})

    async def _restore(self, api: KubernetesClient, original: Object) -> Object:
        """Run the steps 1 to 4, and return the new PersistentVolume. Raises OperationError or EngineError."""
        order, target = self.order, self._parts.name_of(self._target)
        if (original["spec"].get("claimRef", {}).get("uid"), path_of(original)) != (order.uid, order.path):
            raise OperationError("its PersistentVolume has changed since the order")
        if self._is_repeated():  # until the target answers, pods would start on a directory that may be stale
            await self._withdraw(api, original)
        node = await self._find_node(api)
        if node is None and not self._must_finish:
            is_coming = self._is_repeated() and is_online(self._parts.host, self._target)  # it registers again
            raise (EngineError if is_coming else OperationError)(f"Kubernetes has no Node {order.node}")
        self.progress = f"restoring the files on {target}"
        first = {"record": order.record, "sources": order.sources}
        is_swapped = self._must_finish or (await self._call(self._target, "stage", **first)).get("is_swapped")
        await self._withdraw(api, original)
        if order.is_move and not is_swapped:
            self.progress = "copying the last changes"
            last = await self._call(Record.from_json(order.record).author, "last_backup")
            await self._call(self._target, "stage", record=last.get("record"), sources=last.get("sources"))
        await api.patch("ConfigMap", NAMESPACE, self._saved_as, {"data": {"swapping": order.id}})
        self.progress, self._must_finish = f"replacing the directory on {target}", True
        replaced = clean((await self._call(self._target, "swap")).get("replaced"), 400)
        with suppress(OperationError):  # the scheduler may have placed a pod just before the volume went
            await self._stop_pods(api)
        host_name = (node or {}).get("metadata", {}).get("labels", {}).get(_HOST_NAME, order.node)
        logger.info("restored the volume %s on %s", order.claim, target)
        return successor_of(original, f"{order.id} done {replaced}", place=(order.target, order.node, host_name))

    async def _withdraw(self, api: KubernetesClient, original: Object) -> None:
        self.progress = "stopping the pods"
        await self._save(api, original)
        await self._delete_volume(api, original)
        await self._changed()
        await self._stop_pods(api)

    def _is_repeated(self) -> bool:
        """Return True if the cluster was restored after the order."""
        cluster = self._parts.host.cluster
        return cluster is not None and self.order.generation not in (None, cluster.generation)

    def _is_gone(self, peer: PeerId) -> bool:
        return peer != self._parts.me and not self._parts.host.is_member(peer)

    async def _find_node(self, api: KubernetesClient) -> Object | None:
        """Wait for the target's Node. After a restore of the cluster, a new machine registers it again."""
        deadline = time.monotonic() + PATIENCE
        while (node := await api.get("Node", "", self.order.node)) is None:
            if self._is_gone(self._target) or time.monotonic() >= deadline:
                break
            self.progress = f"waiting for the Node {self.order.node}"
            await asyncio.sleep(PAUSE)
        return node

    async def _call(self, peer: PeerId, step: str, **arguments: object) -> Message:
        """Ask a machine for a step until it is done. Raises OperationError."""
        heard, name, doing = time.monotonic(), self._parts.name_of(peer), self.progress
        while True:
            try:
                reply = await self._parts.ask(peer, {"request": step, "order": self.order.id, **arguments})
                if reply.get("state") == "done":
                    return reply
                if reply.get("state") == "refused":
                    raise Refused(clean(reply.get("message"), 400))
                if reply.get("state") == "working":
                    heard = time.monotonic()
                why = clean(reply.get("message"), 400) or ("" if reply.get("state") == "working" else "it is not ready")
            except KairosError as error:
                if isinstance(error, Refused) or not (self._must_finish or isinstance(error, TransportError)):
                    raise OperationError(f"{name}: {error}") from None
                why = str(error)
            if (self._is_gone(peer) or time.monotonic() - heard > PATIENCE) and not self._must_finish:
                raise OperationError(f"{name} does not answer: {why}")
            self.progress = f"{doing} ({name}: {why})" if why else doing
            await asyncio.sleep(PAUSE)

    async def _save(self, api: KubernetesClient, original: Object) -> None:
        if await api.get("ConfigMap", NAMESPACE, self._saved_as) is None:
            metadata = {"name": self._saved_as, "namespace": NAMESPACE, "labels": {SAVED: "true"}}
            data = {"volume": json.dumps(original)}
            await api.create({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})

    async def _delete_volume(self, api: KubernetesClient, original: Object) -> None:
        """Delete only the object. Its provisioner must not delete the data."""
        while (present := await api.get(_VOLUME, "", self.order.volume)) is not None:
            if not is_current(original, present):
                raise EngineError("another master has replaced the PersistentVolume")
            if present["spec"].get("persistentVolumeReclaimPolicy") != "Retain":
                await api.amend(present, {"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
            elif "deletionTimestamp" not in present["metadata"]:
                await api.remove(present)
            elif present["metadata"].get("finalizers"):
                await api.amend(present, {"metadata": {"finalizers": None}})
            else:
                await asyncio.sleep(PAUSE)

    async def _wake_claim(self, api: KubernetesClient, volume: Object) -> None:
        """Change the claim, so that Kubernetes binds it again now, and not at its next round in 15 seconds."""
        await asyncio.sleep(PAUSE)  # the controller must see the volume first
        namespace, _, name = self.order.claim.partition("/")
        annotations = {RESTORE: annotations_of(volume)[RESTORE]}
        with suppress(EngineError):
            await api.patch("PersistentVolumeClaim", namespace, name, {"metadata": {"annotations": annotations}})

    async def _stop_pods(self, api: KubernetesClient) -> None:
        deadline, host, claim = time.monotonic() + STOP_TIME, self._parts.host, self.order.claim
        while pods := users_of(claim, await api.list("Pod", namespace=claim.partition("/")[0])):
            if time.monotonic() > deadline:
                raise OperationError(f"the pod {pods[0]['metadata']['name']} does not stop")
            online = {each.node for each in host.members() if is_online(host, each.peer)}
            for pod in pods:
                is_lost = pod["spec"]["nodeName"] not in online  # so no kubelet will confirm that the pod has stopped
                if is_lost or "deletionTimestamp" not in pod["metadata"]:
                    await api.remove(pod, at_once=is_lost)
            await asyncio.sleep(PAUSE)
