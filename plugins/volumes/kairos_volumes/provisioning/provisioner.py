"""Creates a `local` PersistentVolume for each waiting claim, and deletes the released ones with their directories.

Every master does this. A volume is named after its claim's UID and each step can be repeated, so they need no leader.
Source: the contract of external provisioners, in kubernetes-sigs/sig-storage-lib-external-provisioner.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, datetime

from kairos_core import EngineError, KairosError, Member
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_volumes.cluster.claims import MACHINES, annotations_of, path_of
from kairos_volumes.parts import Parts
from kairos_volumes.provisioning.claims import KIND, PROVISIONER, SELECTED_NODE, selected_node
from kairos_volumes.provisioning.directories import ROOT
from kairos_volumes.topics import is_online

logger = logging.getLogger(__name__)

AT_ONCE = 4
"""Claims and volumes that are handled at the same time, so that one slow node does not hold up all others."""

_PROVISIONED_BY, _HOST_NAME = "pv.kubernetes.io/provisioned-by", "kubernetes.io/hostname"


class Provisioner:
    """One pass over the claims and the volumes. A failure becomes an Event, which `kubectl describe` shows."""

    def __init__(self, parts: Parts, api: KubernetesClient) -> None:
        self._parts, self._api, self._slots = parts, api, asyncio.Semaphore(AT_ONCE)
        self._members = [each for each in parts.host.members() if each.cluster == parts.host.me.cluster]

    async def reconcile(self) -> bool:
        """Return True if no work is left. Raises EngineError."""
        volumes, claims = await self._api.list("PersistentVolume"), await self._api.list("PersistentVolumeClaim")
        names, uids = {each["metadata"]["name"] for each in volumes}, {each["metadata"]["uid"] for each in claims}
        waiting = [each for each in claims if selected_node(each) and _volume_name(each) not in names]
        released = [each for each in volumes if _is_released(each) and each["spec"]["claimRef"].get("uid") not in uids]
        results = await asyncio.gather(
            *(self._attempt(self._provision, each, "ProvisioningFailed") for each in waiting),
            *(self._attempt(self._reclaim, each, "VolumeFailedDelete") for each in released),
        )
        return all(results)

    async def _attempt(self, step: Callable[[Object], Awaitable[bool]], item: Object, reason: str) -> bool:
        async with self._slots:
            try:
                return await step(item)
            except KairosError as error:
                with suppress(EngineError):
                    await self._api.apply(_event(item, reason, str(error)))
                return False

    async def _provision(self, claim: Object) -> bool:
        _require_supported(claim["spec"])
        node_name, class_name = annotations_of(claim)[SELECTED_NODE], claim["spec"].get("storageClassName")
        if not class_name or (storage_class := await self._api.get(KIND, "", class_name)) is None:
            raise OperationError(f"the StorageClass {class_name} does not exist")
        node = await self._api.get("Node", "", node_name)
        machines = [each for each in self._members if each.node == node_name and is_online(self._parts.host, each.peer)]
        try:
            if node is None or len(machines) != 1:
                raise OperationError(f"the node {node_name} is not an online machine of Kairos. See: kairos status")
            await self._ask(machines[0], "create_directory", _volume_name(claim))
        except OperationError:  # without the annotation, the scheduler selects a node again
            await self._api.amend(claim, {"metadata": {"annotations": {SELECTED_NODE: None}}})
            raise
        try:
            await self._api.create(_volume(claim, storage_class, node, machines[0]))
        except EngineError:
            if await self._api.get("PersistentVolume", "", _volume_name(claim)) is None:  # or another master was faster
                raise
        return True

    async def _reclaim(self, listed: Object) -> bool:
        name = listed["metadata"]["name"]
        volume = await self._api.get("PersistentVolume", "", name)
        if volume is None or volume["metadata"]["resourceVersion"] != listed["metadata"]["resourceVersion"]:
            return volume is None  # its policy may be Retain by now
        if path_of(volume) != str(ROOT / name):
            raise OperationError(f"Kairos deletes only {ROOT / name}. Delete the data and this volume yourself")
        owner = annotations_of(volume).get(MACHINES, "").partition(",")[0]
        machine = next((each for each in self._members if str(each.peer) == owner), None)
        if machine is None:
            logger.warning("cannot delete %s, because its machine is no longer in the cluster", path_of(volume))
        elif not await self._ask(machine, "delete_directory", name):
            return False
        await self._api.remove(volume)
        return True

    async def _ask(self, machine: Member, request: str, volume: str) -> bool:
        """Return True if a machine has finished a request, and False if it still works. Raises OperationError."""
        try:
            if not is_online(self._parts.host, machine.peer):
                raise OperationError("it is offline")
            reply = await self._parts.ask(machine.peer, {"request": request, "volume": volume})
        except KairosError as error:
            raise OperationError(f"{self._parts.name_of(machine.peer)}: {error}") from None
        return reply.get("state") == "done"


def _volume_name(claim: Object) -> str:
    return f"pvc-{claim['metadata']['uid']}"


def _is_released(volume: Object) -> bool:
    """Return True if Kubernetes wants a volume's data deleted. Deleting the object, as a restore does, keeps it."""
    return (
        annotations_of(volume).get(_PROVISIONED_BY) == PROVISIONER
        and volume.get("status", {}).get("phase") == "Released"
        and volume["spec"].get("persistentVolumeReclaimPolicy") == "Delete"
        and "claimRef" in volume["spec"]
        and "deletionTimestamp" not in volume["metadata"]
    )


def _require_supported(spec: Object) -> None:
    found = [mode for mode in spec["accessModes"] if mode not in ("ReadWriteOnce", "ReadWriteOncePod")]
    found += [field for field in ("selector", "dataSource", "dataSourceRef") if spec.get(field)]
    if spec.get("volumeMode") == "Block":
        found.append("volumeMode: Block")
    if found:
        raise OperationError(
            f"this StorageClass provides an empty directory on one node, and does not support {', '.join(found)}. "
            "Create the claim again without that, or with another class"
        )


def _volume(claim: Object, storage_class: Object, node: Object, machine: Member) -> Object:
    name, host_name = _volume_name(claim), node["metadata"].get("labels", {}).get(_HOST_NAME, machine.node)
    rule = {"key": _HOST_NAME, "operator": "In", "values": [host_name]}
    spec = {
        "accessModes": claim["spec"]["accessModes"],
        "capacity": {"storage": claim["spec"]["resources"]["requests"]["storage"]},
        "claimRef": _reference(claim),
        "local": {"path": str(ROOT / name)},
        "mountOptions": storage_class.get("mountOptions"),
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}},
        "persistentVolumeReclaimPolicy": storage_class["reclaimPolicy"],
        "storageClassName": storage_class["metadata"]["name"],
    }
    metadata = {"name": name, "annotations": {_PROVISIONED_BY: PROVISIONER, MACHINES: str(machine.peer)}}
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}


def _reference(item: Object) -> Object:
    identity = {key: item["metadata"].get(key) for key in ("namespace", "name", "uid")}
    return {"apiVersion": "v1", "kind": item["kind"], **identity}


def _event(item: Object, reason: str, message: str) -> Object:
    metadata = item["metadata"]
    return {
        "kind": "Event",
        "metadata": {"namespace": metadata.get("namespace") or "default", "name": f"kairos-{metadata['uid']}"},
        "involvedObject": _reference(item),
        "type": "Warning",
        "reason": reason,
        "message": message,
        "source": {"component": PROVISIONER},
        **dict.fromkeys(("firstTimestamp", "lastTimestamp"), f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"),
    }
