"""Takes one claim's PersistentVolume away during a restore, and gives it a new one. The methods raise EngineError.

Source: kubernetes.io, concepts/storage/persistent-volumes; `syncBoundClaim` in Kubernetes' pv_controller.go.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable
from contextlib import suppress

from kairos_core import EngineError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.local_volumes import nodes_of
from kairos_volumes.claims import MACHINES, RESTORE, Object, annotations_of, successor_of
from kairos_volumes.orders import Restore
from kairos_volumes.places import Place
from kairos_volumes.restore.saved_volumes import NAMESPACE, SAVED, is_current, saved_volume
from kairos_volumes.volume import Volume

PAUSE = 0.1
"""Seconds between two checks."""

WATCH_TIME = 5.0
"""Seconds to wait until the master's watches have seen a change."""

BIND_TIME = 0.5
"""Seconds in which Kubernetes' controller sees a new PersistentVolume."""

PLACEHOLDER = "kairos.io/placeholder"
"""The annotation of a PersistentVolume that only keeps its name taken, and the node label that it requires."""

_VOLUME = "PersistentVolume"
_HOST_NAME = "kubernetes.io/hostname"


class Switch:
    """`original` is the PersistentVolume from before the order. It `is_saved` once a ConfigMap has it.

    `is_swapping` is True if the target may have begun to replace the directory. `corrected` is the original, unless a
    restore of the cluster has brought back one that names an earlier place.
    """

    def __init__(
        self, api: KubernetesClient, order: Restore, original: Object, described: Callable[[], Volume | None]
    ) -> None:
        self.order = order
        self.original = original
        self.corrected = original
        self.is_saved = False
        self.is_swapping = False
        self._api = api
        self._described = described

    @staticmethod
    async def load(api: KubernetesClient, order: Restore, described: Callable[[], Volume | None]) -> Switch | None:
        """Read how far an order has come. Return None if its volume is gone."""
        present = await api.get(_VOLUME, "", order.volume)
        config_map = await api.get("ConfigMap", NAMESPACE, _saved_as(order))
        saved = saved_volume(config_map)
        if config_map and saved and is_current(saved, present):
            switch = Switch(api, order, saved, described)
            switch.is_saved = True
            switch.is_swapping = config_map["data"].get("swapping") == order.id
            return switch
        if config_map:
            await api.remove(config_map)
        return Switch(api, order, present, described) if present else None

    @property
    def outcome(self) -> str:
        """The recorded outcome of the order, or "" if it is not finished."""
        name, _, outcome = annotations_of(self.original).get(RESTORE, "").partition(" ")
        return outcome if name == self.order.id and not self.is_saved else ""

    @property
    def owners(self) -> list[str]:
        """The peer IDs of the machines that have had the data, the present one first."""
        return annotations_of(self.corrected).get(MACHINES, "").split(",")

    async def correct(self) -> None:
        """Point `corrected` at the place that the volume had when the order was given."""
        place = Place.from_json(self.order.place)
        if not (place.machines and place.node):
            return
        if place.machines == annotations_of(self.original).get(MACHINES) and nodes_of(self.original) <= {place.node}:
            return
        node = await self._api.get("Node", "", place.node) or {}
        outcome = annotations_of(self.original).get(RESTORE, "")
        self.corrected = successor_of(
            self.original, outcome, (place.machines, place.node, host_name_of(node, place.node))
        )

    async def withdraw(self) -> bool:
        """Keep pods with this claim from starting. Return True if another program has created the volume again."""
        if not self.is_saved:
            await self._save()
        present = await self._api.get(_VOLUME, "", self.order.volume)
        if present is None or PLACEHOLDER in annotations_of(present):
            return False
        is_original = present["metadata"]["uid"] == self.original["metadata"]["uid"]
        await self._delete()
        if not is_original:
            await self._create_placeholder()
        return not is_original

    async def reserve_name(self) -> bool:
        """Like `withdraw`, but also keep other programs from creating the volume."""
        is_disturbed = await self.withdraw()
        if await self._api.get(_VOLUME, "", self.order.volume) is None:
            await self._create_placeholder()
        return await self.withdraw() or is_disturbed

    async def mark_swapping(self) -> None:
        """Record that there is no way back."""
        await self._api.patch("ConfigMap", NAMESPACE, _saved_as(self.order), {"data": {"swapping": self.order.id}})

    async def finish(self, wanted: Object) -> None:
        """Put a successor of the original in place. If that was never withdrawn, only its annotations change."""
        config_map = await self._api.get("ConfigMap", NAMESPACE, _saved_as(self.order))
        if config_map is None:
            annotations = wanted["metadata"]["annotations"]
            await self._api.patch(_VOLUME, "", self.order.volume, {"metadata": {"annotations": annotations}})
            return
        await self._delete()
        await self._api.create(wanted)
        await self._until_seen(is_switching=False)
        await self._api.remove(config_map)
        await asyncio.sleep(BIND_TIME)
        # After a change, Kubernetes binds the claim again now, and not at its next round in 15 seconds.
        await self._annotate_claim(annotations_of(wanted)[RESTORE])

    async def wake_scheduler(self) -> None:
        """Change the claim once more. A scheduler that has just missed its binding would wait for five minutes."""
        if self.is_saved:
            await self._annotate_claim(None)

    async def _save(self) -> None:
        metadata = {"name": _saved_as(self.order), "namespace": NAMESPACE, "labels": {SAVED: "true"}}
        data = {"volume": json.dumps(self.original)}
        await self._api.create({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
        self.is_saved = True
        await self._until_seen(is_switching=True)

    async def _until_seen(self, *, is_switching: bool) -> None:
        """Wait for the master's watches. If they saw the changes in another order, the volume would seem to be lost."""
        deadline = time.monotonic() + WATCH_TIME
        while time.monotonic() < deadline:
            volume = self._described()
            if volume is None or volume.is_switching == is_switching:
                return
            await asyncio.sleep(PAUSE)

    async def _create_placeholder(self) -> None:
        """Create a volume of the same name that suits no node. A GitOps tool cannot change its node affinity."""
        copy = successor_of(self.original, annotations_of(self.original).get(RESTORE, ""))
        annotations = {key: value for key, value in annotations_of(copy).items() if value}
        rule = {"key": PLACEHOLDER, "operator": "Exists"}
        spec = {
            **copy["spec"],
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}},
            "persistentVolumeReclaimPolicy": "Retain",
        }
        metadata = {**copy["metadata"], "annotations": {**annotations, PLACEHOLDER: self.order.id}}
        await self._api.create({**copy, "metadata": metadata, "spec": spec})

    async def _delete(self) -> None:
        """Delete only the object. Its provisioner must not delete the data."""
        name = self.order.volume
        while (present := await self._api.get(_VOLUME, "", name)) is not None:
            if not is_current(self.original, present):
                raise EngineError("another master has replaced the PersistentVolume")
            same = {"uid": present["metadata"]["uid"]}
            if present["spec"].get("persistentVolumeReclaimPolicy") != "Retain":
                retained = {"metadata": same, "spec": {"persistentVolumeReclaimPolicy": "Retain"}}
                await self._api.patch(_VOLUME, "", name, retained)
            elif "deletionTimestamp" not in present["metadata"]:
                await self._api.remove(present)
            elif present["metadata"].get("finalizers"):
                await self._api.patch(_VOLUME, "", name, {"metadata": {**same, "finalizers": None}})
            else:
                await asyncio.sleep(PAUSE)

    async def _annotate_claim(self, outcome: str | None) -> None:
        namespace, _, name = self.order.claim.partition("/")
        changes = {"metadata": {"annotations": {RESTORE: outcome}}}
        with suppress(EngineError):
            await self._api.patch("PersistentVolumeClaim", namespace, name, changes)


def host_name_of(node: Object, name: str) -> str:
    """Return the label by which a PersistentVolume selects a Node, which may be missing."""
    return str((node.get("metadata", {}).get("labels") or {}).get(_HOST_NAME, name))


def _saved_as(order: Restore) -> str:
    return f"kairos-volume-{order.uid}"
