"""The names of the StorageClass, and which claims and volumes wait for its provisioner. No I/O."""

from __future__ import annotations

from kairos_sdk.kubernetes.client import Object

KIND = "storage.k8s.io/v1/StorageClass"
CLASS = "local-path"
PROVISIONER = "kairos.io/local-path"

SELECTED_NODE = "volume.kubernetes.io/selected-node"
WANTED_PROVISIONER = "volume.kubernetes.io/storage-provisioner"
PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"


def selected_node(claim: Object) -> str | None:
    """Return the node that the scheduler has selected for a claim, if the claim waits for our provisioner."""
    annotations = claim["metadata"].get("annotations") or {}
    is_ours = annotations.get(WANTED_PROVISIONER) == PROVISIONER
    return annotations.get(SELECTED_NODE) if is_ours and not claim["spec"].get("volumeName") else None


def is_released(volume: Object) -> bool:
    """Return True if Kubernetes wants a volume's data deleted. Deleting the object, as a restore does, keeps it."""
    return (
        (volume["metadata"].get("annotations") or {}).get(PROVISIONED_BY) == PROVISIONER
        and volume.get("status", {}).get("phase") == "Released"
        and volume["spec"].get("persistentVolumeReclaimPolicy") == "Delete"
        and "uid" in volume["spec"].get("claimRef", {})  # without it, the phase is stale: it waits for a new claim
        and "deletionTimestamp" not in volume["metadata"]
    )
