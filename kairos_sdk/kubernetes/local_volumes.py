"""Finds the PersistentVolumes whose data is on one node. Source: kubernetes.io, concepts/storage/volumes (`local`)."""

from __future__ import annotations

from kairos_sdk.kubernetes.client import KubernetesClient, Object

_HOST_NAME = "kubernetes.io/hostname"


async def local_volumes(kubeconfig: str, node_name: str) -> list[str]:
    """Return the volumes that only this node can mount, as `VOLUME (NAMESPACE/CLAIM)`. Raises EngineError."""
    volumes = await KubernetesClient(kubeconfig, "kairos").list("PersistentVolume")
    return sorted(_describe(each) for each in volumes if nodes_of(each) == {node_name.lower()})


def nodes_of(volume: Object) -> set[str]:
    """Return the node names in a volume's node affinity. Storage drivers have their own labels, such as `…/node`."""
    terms = volume.get("spec", {}).get("nodeAffinity", {}).get("required", {}).get("nodeSelectorTerms", ())
    rules = (rule for term in terms for rule in (*term.get("matchExpressions", ()), *term.get("matchFields", ())))
    keys = (_HOST_NAME, "metadata.name", "/node", "/nodename", "/nodeid")
    return {
        name for rule in rules if rule["operator"] == "In" and rule["key"].endswith(keys) for name in rule["values"]
    }


def _describe(volume: Object) -> str:
    name = str(volume["metadata"]["name"])
    claim = volume["spec"].get("claimRef")
    return f"{name} ({claim['namespace']}/{claim['name']})" if claim else name
