"""Adds the StorageClass to a cluster once, and loads the provisioner when there is a claim or a volume.

Source: kubernetes.io, concepts/storage/storage-classes, and "Retroactive default StorageClass assignment".
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress

from kairos_core import EngineError
from kairos_sdk.kubernetes.client import KubernetesClient, Watch
from kairos_volumes.cluster.master import NAMESPACE, Master
from kairos_volumes.parts import Parts
from kairos_volumes.provisioning.claims import CLASS, KIND, PROVISIONER, selected_node

logger = logging.getLogger(__name__)

ADDED = "kairos-storage-class-added"
"""The empty ConfigMap of a cluster that has got the class. From then on, the class belongs to the administrator."""

IS_DEFAULT = "storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"

RETRY_DELAYS = (2.0, 60.0)
"""The first and the longest pause while work is left, in seconds."""


class StorageClass:
    """Without claims and volumes, this only watches for the first claim."""

    def __init__(self, parts: Parts) -> None:
        self._parts, self._claims = parts, Watch("PersistentVolumeClaim", selected_node)
        self._master: Master = parts.start("master")
        self._is_stale, self._has_volumes = asyncio.Event(), False

    def wake(self, *, has_volumes: bool) -> None:
        """Report a change of the PersistentVolumes."""
        self._has_volumes = has_volumes
        self._is_stale.set()

    async def run(self) -> None:
        pause: float | None = None
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._claims.run(self._master.connect, self._is_stale.set))
            while True:
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._is_stale.wait(), pause)
                self._is_stale.clear()
                if await self._reconcile():
                    pause = None
                else:
                    pause = min(2 * pause, RETRY_DELAYS[1]) if pause else RETRY_DELAYS[0]

    async def _reconcile(self) -> bool:
        """Return True if no work is left."""
        try:
            api, is_done = self._master.connect(), True
            if self._claims.objects or self._has_volumes:
                from kairos_volumes.provisioning.provisioner import Provisioner  # noqa: PLC0415

                is_done = await Provisioner(self._parts, api).reconcile()
            if await api.get("ConfigMap", NAMESPACE, ADDED) is None:
                await add_class(api, is_new=await self._master.is_cluster_new())
        except EngineError as error:
            logger.debug("cannot provide the StorageClass %s: %s", CLASS, error)
            return False
        return is_done


async def add_class(api: KubernetesClient, *, is_new: bool) -> None:
    """Create the class unless its name is taken, and record that. Raises EngineError."""
    classes = [each["metadata"] for each in await api.list(KIND)]
    if all(each["name"] != CLASS for each in classes):
        has_default = any(each.get("annotations", {}).get(key) == "true" for each in classes for key in IS_DEFAULT)
        is_default = not has_default and (is_new or not await _binds_without_class(api))
        await api.create(
            {
                "apiVersion": "storage.k8s.io/v1",
                "kind": "StorageClass",
                "metadata": {"name": CLASS, "annotations": {IS_DEFAULT[0]: str(is_default).lower()}},
                "provisioner": PROVISIONER,
                "reclaimPolicy": "Delete",
                "volumeBindingMode": "WaitForFirstConsumer",
            }
        )
        logger.info("added the StorageClass %s, %s the default", CLASS, "as" if is_default else "but not as")
    await api.apply({"kind": "ConfigMap", "metadata": {"namespace": NAMESPACE, "name": ADDED}})


async def _binds_without_class(api: KubernetesClient) -> bool:
    """Return True if a claim or a volume has no class. A default class would keep such claims from such volumes."""
    items = (*await api.list("PersistentVolumeClaim"), *await api.list("PersistentVolume"))
    return any(each["spec"].get("storageClassName") is None for each in items)
