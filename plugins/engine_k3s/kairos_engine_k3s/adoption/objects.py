"""Removes Kairos' objects from a cluster that is handed back."""

from __future__ import annotations

from collections.abc import AsyncIterator

from kairos_core.kubernetes.objects import MANAGED_BY
from kairos_sdk.kubernetes.client import KubernetesClient, Object

_OWNERS = (
    *("kairos", "kairos-access", "kairos-apps", "kairos-cluster-test", "kairos-failover"),
    *("kairos-fleet", "kairos-images", "kairos-names", "kairos-shares", "kairos-volumes"),
)
"""The values of the label `managed-by`. Other programs of the Kairos project have names with the same beginning."""

_OWNERS_OF_NAMESPACES = ("kairos-access", "kairos-cluster-test")
"""A namespace that Kairos has created for a shared Service may have the user's objects too."""

_KINDS = (
    "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicyBinding",
    "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy",
    "networking.k8s.io/v1/Ingress",
    "batch/v1/Job",
    "EndpointSlice",
    "Service",
    "ClusterRoleBinding",
    "RoleBinding",
    "ServiceAccount",
    "Secret",
    "ConfigMap",
    "Namespace",
)

_UNLABELLED = (("ConfigMap", "kairos-hosts"), ("ConfigMap", "kairos-ports"), ("Secret", "kairos-ca"))
_STORAGE_CLASS = "storage.k8s.io/v1/StorageClass"
_PROVISIONER = "kairos.io/local-path"


async def remove_objects(cluster: KubernetesClient) -> int:
    """Delete the objects that Kairos has created, and return their number. Volumes stay. Raises EngineError."""
    count = 0
    async for item in _objects(cluster):
        await cluster.remove(item)
        count += 1
    return count


async def _objects(cluster: KubernetesClient) -> AsyncIterator[Object]:
    for kind in _KINDS:
        owners = _OWNERS_OF_NAMESPACES if kind == "Namespace" else _OWNERS
        for item in await cluster.list(kind, MANAGED_BY, only_metadata=True) if await cluster.has_kind(kind) else ():
            metadata = item["metadata"]
            if metadata["labels"][MANAGED_BY] in owners and not metadata.get("deletionTimestamp"):
                yield item
    for kind, name in _UNLABELLED:
        if found := await cluster.get(kind, "kube-system", name):
            yield {**found, "kind": kind}
    for item in await cluster.list(_STORAGE_CLASS):
        if item["provisioner"] == _PROVISIONER:  # its claims would wait for ever
            yield item
