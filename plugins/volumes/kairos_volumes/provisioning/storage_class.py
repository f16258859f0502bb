"""Adds the StorageClass to a cluster once, and loads the provisioner when a claim or a volume needs it.

Source: kubernetes.io, concepts/storage/storage-classes, and "Retroactive default StorageClass assignment".
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from kairos_core import EngineError
from kairos_sdk.kubernetes.cache import cache_of
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.tables import Table
from kairos_volumes.cluster.enabling import NAMESPACE
from kairos_volumes.cluster.outlines import CLAIMS, RELEASED, VOLUMES, WAITING
from kairos_volumes.cluster.provisioned_claims import CLASS, KIND, PROVISIONER, is_released, selected_node
from kairos_volumes.shared_parts import SharedParts

logger = logging.getLogger(__name__)

ADDED = "kairos-storage-class-added"
"""The empty ConfigMap of a cluster that has got the class. From then on, the class belongs to the administrator."""

IS_DEFAULT = "storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"

FIRST_RETRY = 2.0
"""Seconds until unfinished work on an object is repeated. The pause then doubles."""

LAST_RETRY = 60.0
"""The longest pause, in seconds."""


class _Turn(NamedTuple):
    """When an object is handled next, and the pause after that."""

    due: float = 0.0
    pause: float = FIRST_RETRY

    def postponed(self) -> _Turn:
        return _Turn(time.monotonic() + self.pause, min(2 * self.pause, LAST_RETRY))


class StorageClass:
    """Hands each claim and each volume to the provisioner when it has changed, and again while work on it is left."""

    def __init__(self, parts: SharedParts) -> None:
        self._parts = parts
        self._master = parts.master
        self._changed: set[str] = set()
        self._turns: dict[str, _Turn] = {}  # by key, which has a namespace for a claim and none for a volume
        self._class_turn: _Turn | None = _Turn()
        self._is_stale = asyncio.Event()

    async def run(self) -> None:
        cache = cache_of(self._parts.host)
        async with cache.follow(CLAIMS, self._on_change) as claims, cache.follow(VOLUMES, self._on_change) as volumes:
            self._changed |= claims.find(WAITING).keys() | volumes.find(RELEASED).keys()
            while True:
                self._is_stale.clear()
                if volumes.error:  # the cluster may come back from a backup that lacks the class
                    self._class_turn = _Turn()
                    await self._is_stale.wait()
                    continue
                await self._provide_class()
                await self._provision(self._due(claims, volumes))
                times = [each.due for each in (*self._turns.values(), self._class_turn) if each]
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(times) - time.monotonic() if times else None):
                        await self._is_stale.wait()

    def _on_change(self, changes: Mapping[str, Object | None]) -> None:
        self._changed |= changes.keys()
        self._is_stale.set()

    def _due(self, claims: Table[Object], volumes: Table[Object]) -> list[str]:
        changed = self._changed | {name for key in self._changed for name in volumes.find(("claim", key))}
        self._changed = set()
        for key in changed:
            is_waiting = key in claims.objects and selected_node(claims.objects[key])
            if is_waiting or (key in volumes.objects and is_released(volumes.objects[key])):
                self._turns[key] = _Turn()
            else:
                self._turns.pop(key, None)
        now = time.monotonic()
        return [key for key, turn in self._turns.items() if turn.due <= now]

    async def _provision(self, keys: list[str]) -> None:
        if not keys:
            return
        from kairos_volumes.provisioning.provisioner import Provisioner  # noqa: PLC0415 - most masters never need it

        unfinished = set(keys)
        with suppress(EngineError):
            unfinished = await Provisioner(self._parts, self._master.connect()).reconcile(keys)
        for key in keys:
            turn = self._turns.pop(key)
            if key in unfinished:
                self._turns[key] = turn.postponed()

    async def _provide_class(self) -> None:
        if (turn := self._class_turn) is None or turn.due > time.monotonic():
            return
        try:
            api = self._master.connect()
            if await api.get("ConfigMap", NAMESPACE, ADDED) is None:
                await add_class(api)
            self._class_turn = None
        except EngineError as error:
            logger.debug("cannot provide the StorageClass %s: %s", CLASS, error)
            self._class_turn = turn.postponed()


async def add_class(api: KubernetesClient) -> None:
    """Create the class unless its name is taken, and record that. Raises EngineError."""
    classes = [each["metadata"] for each in await api.list(KIND)]
    if all(each["name"] != CLASS for each in classes):
        has_default = any(each.get("annotations", {}).get(key) == "true" for each in classes for key in IS_DEFAULT)
        is_default = not has_default and not await _has_volume_without_class(api)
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


async def _has_volume_without_class(api: KubernetesClient) -> bool:
    """A default class would keep the claims that name no class from such a volume."""
    return any([each["spec"].get("storageClassName") is None async for each in api.scan("PersistentVolume")])
