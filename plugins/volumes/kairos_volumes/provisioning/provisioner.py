"""Creates a `local` PersistentVolume for each waiting claim, and deletes the released ones with their directories.

Every master does this. A volume is named after its claim's UID and each step can be repeated, so they need no leader.
Source: the contract of external provisioners, in kubernetes-sigs/sig-storage-lib-external-provisioner.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime

from kairos_core import EngineError, KairosError, Member, PeerId
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.machines import read_machine, read_nodes
from kairos_volumes.claims import MACHINES, annotations_of, path_of
from kairos_volumes.cluster.provisioned_claims import (
    KIND,
    PROVISIONED_BY,
    PROVISIONER,
    SELECTED_NODE,
    is_released,
    selected_node,
)
from kairos_volumes.provisioning.directories import ROOT
from kairos_volumes.shared_parts import SharedParts

logger = logging.getLogger(__name__)

AT_ONCE = 4
"""Claims and volumes that are handled at the same time, so that one slow node does not hold up all others."""

_HOST_NAME = "kubernetes.io/hostname"


class Provisioner:
    """One pass over some claims and volumes. A failure becomes an Event, which `kubectl describe` shows."""

    def __init__(self, parts: SharedParts, api: KubernetesClient) -> None:
        self._parts = parts
        self._api = api
        self._slots = asyncio.Semaphore(AT_ONCE)
        self._members = parts.host.cluster_members()

    async def reconcile(self, keys: Sequence[str]) -> set[str]:
        """Handle claims (NAMESPACE/NAME) and volumes (NAME). Return those on which work is left."""
        results = await asyncio.gather(*map(self._attempt, keys))
        return {key for key, is_done in zip(keys, results, strict=True) if not is_done}

    async def _attempt(self, key: str) -> bool:
        namespace, _, name = key.rpartition("/")
        kind = "PersistentVolumeClaim" if namespace else "PersistentVolume"
        item = None
        async with self._slots:
            try:
                # The watch may lag, and a volume's policy may be Retain by now.
                if (item := await self._api.get(kind, namespace, name)) is None:
                    return True
                return await (self._provision(item) if namespace else self._reclaim(item))
            except Exception as error:  # one object must not hold up the others
                logger.debug("cannot handle the %s %s: %r", kind, key, error)
                reason = "ProvisioningFailed" if namespace else "VolumeFailedDelete"
                message = str(error) if isinstance(error, KairosError) else f"Kairos has failed with {error!r}"
                if item is not None:
                    with suppress(EngineError):
                        await self._api.apply(_event(item, reason, message))
                return False

    async def _provision(self, claim: Object) -> bool:
        if not selected_node(claim) or await self._api.get("PersistentVolume", "", _volume_name(claim)):
            return True
        _require_supported(claim["spec"])
        node_name = annotations_of(claim)[SELECTED_NODE]
        class_name = claim["spec"].get("storageClassName")
        if not class_name or (storage_class := await self._api.get(KIND, "", class_name)) is None:
            raise OperationError(f"the StorageClass {class_name} does not exist")
        node = await self._api.get("Node", "", node_name)
        machine = await read_machine(self._api, node, self._members) if node else None
        try:
            if node is None or machine is None or not self._parts.host.is_online(machine.peer):
                raise OperationError(f"the node {node_name} is not an online machine of Kairos. See: kairos status")
            await self._ask(machine, "create_directory", _volume_name(claim))
        except OperationError:  # without the annotation, the scheduler selects a node again
            await self._api.amend(claim, {"metadata": {"annotations": {SELECTED_NODE: None}}})
            raise
        try:
            await self._api.create(_volume(claim, storage_class, node, machine))
        except EngineError:
            if await self._api.get("PersistentVolume", "", _volume_name(claim)) is None:  # or another master was faster
                raise
        return True

    async def _reclaim(self, volume: Object) -> bool:
        if not is_released(volume):
            return True
        name = volume["metadata"]["name"]
        reference = volume["spec"]["claimRef"]
        claim = await self._api.get("PersistentVolumeClaim", reference["namespace"], reference["name"])
        if claim is not None and claim["metadata"]["uid"] == reference["uid"]:
            return True
        if path_of(volume) != str(ROOT / name):
            raise OperationError(f"Kairos deletes only {ROOT / name}. Delete the data and this volume yourself")
        owner = annotations_of(volume).get(MACHINES, "").partition(",")[0]
        machine = next((each for each in self._members if str(each.peer) == owner), None)
        if machine is None:
            await self._require_gone(owner)
            logger.warning("cannot delete %s, because its machine is no longer in the cluster", path_of(volume))
        elif not await self._ask(machine, "delete_directory", name):
            return False
        await self._api.remove(volume)
        return True

    async def _require_gone(self, owner: str) -> None:
        """Raise OperationError if a machine is only missing from the ledger, as after a day offline.

        A removal deletes its Node, and a successor takes over its name.
        """
        known = await read_nodes(self._api, self._members)
        taken = {each.node.lower() for each in self._members}
        try:
            nodes = [node for node in known.nodes_of(PeerId.parse(owner)) if node not in taken]
        except ValueError:  # the volume names no machine
            return
        if nodes:
            raise OperationError(
                f"{nodes[0]}: it is offline. Switch it on. If it is lost: kubectl delete node {nodes[0]}"
            )

    async def _ask(self, machine: Member, request: str, volume: str) -> bool:
        """Return True if a machine has finished a request, and False if it still works. Raises OperationError."""
        try:
            if not self._parts.host.is_online(machine.peer):
                raise OperationError("it is offline")
            reply = await self._parts.ask(machine.peer, {"request": request, "volume": volume})
        except KairosError as error:
            raise OperationError(f"{self._parts.name_of(machine.peer)}: {error}") from None
        return reply.get("state") == "done"


def _volume_name(claim: Object) -> str:
    return f"pvc-{claim['metadata']['uid']}"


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
    name = _volume_name(claim)
    host_name = node["metadata"].get("labels", {}).get(_HOST_NAME, node["metadata"]["name"])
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
    metadata = {"name": name, "annotations": {PROVISIONED_BY: PROVISIONER, MACHINES: str(machine.peer)}}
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
