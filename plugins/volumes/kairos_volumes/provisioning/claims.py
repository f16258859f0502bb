"""The names of the StorageClass, and which claims wait for its provisioner. No I/O."""

from __future__ import annotations

from kairos_sdk.kubernetes.client import Object

KIND, CLASS, PROVISIONER = "storage.k8s.io/v1/StorageClass", "local-path", "kairos.io/local-path"

SELECTED_NODE = "volume.kubernetes.io/selected-node"


def selected_node(claim: Object) -> str | None:
    """Return the node that the scheduler has selected for a claim, if the claim waits for our provisioner."""
    annotations = claim["metadata"].get("annotations") or {}
    is_ours = annotations.get("volume.kubernetes.io/storage-provisioner") == PROVISIONER
    return annotations.get(SELECTED_NODE) if is_ours and not claim["spec"].get("volumeName") else None
