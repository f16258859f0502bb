"""Decides which pods of a lost node may be replaced early. No I/O.

The node may only be cut off, so its pods may still run. Kubernetes itself would start a second copy of a replaceable
pod after six minutes, so starting it sooner needs no fencing.

Source: kubernetes.io, concepts/scheduling-eviction/taint-and-toleration and concepts/storage/volumes.
"""

from __future__ import annotations

from collections.abc import Iterable

from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.scheduling import may_run

UNREACHABLE = "node.kubernetes.io/unreachable"
UNREADY = "node.kubernetes.io/not-ready"

DEFAULT_TOLERATION = 300
"""Seconds for which a pod stays on an unreachable node. The API server adds that to each pod without its own time."""

SHORT_TOLERATION = 20
"""Seconds up to which a pod's own time asks for a quick replacement. It has passed when a node is declared lost."""

_WITHOUT_DATA = frozenset(("name", "configMap", "downwardAPI", "emptyDir", "image", "projected", "secret"))
"""The fields of volumes whose content a new pod does not need. Any other kind, even a future one, may hold data."""


def controller_of(item: Object, kind: str) -> Object | None:
    """Return the reference to an object's controller, if that has this kind of the API group `apps`."""
    for owner in item["metadata"].get("ownerReferences") or ():
        if owner.get("controller") and owner.get("kind") == kind and owner.get("apiVersion", "").startswith("apps/"):
            return dict(owner)
    return None


def is_active(pod: Object) -> bool:
    """Return True if a pod still counts for its controller."""
    has_ended = pod.get("status", {}).get("phase") in ("Succeeded", "Failed")
    return not has_ended and "deletionTimestamp" not in pod["metadata"]


def objection_of_pod(pod: Object, other_nodes: Iterable[Object], taint: str = UNREACHABLE) -> str:
    """Return why a pod must stay on its lost node, or "". `other_nodes` are the Nodes that are alive.

    `taint` is the one for which Kubernetes would evict the pod.
    """
    spec = pod["spec"]
    if controller_of(pod, "ReplicaSet") is None:
        return "it belongs to no ReplicaSet"
    if any(not volume.keys() <= _WITHOUT_DATA for volume in spec.get("volumes") or ()):
        return "it has a volume"
    if spec.get("resourceClaims"):
        return "it has claimed a device"
    if not all(_allows_replacement(each.get("tolerationSeconds")) for each in _tolerations_of_loss(spec, taint)):
        node = "an unreachable node" if taint == UNREACHABLE else "a node that is not Ready"
        return f"it has its own toleration for {node}"
    unscheduled = {**spec, "nodeName": ""}
    if not any(may_run(unscheduled, node) for node in other_nodes):
        return "no other node may run it"
    return ""


def objection_of_owners(replica_set: Object, deployment: Object | None) -> str:
    """Return why the pods of a ReplicaSet must stay on their lost node, or ""."""
    if any("deletionTimestamp" in each["metadata"] for each in (replica_set, deployment) if each):
        return "its controller is being deleted"
    if replica_set["spec"].get("template", {}).get("spec", {}).get("nodeName"):
        return "its template has a nodeName"
    if deployment and deployment["spec"].get("strategy", {}).get("type") == "Recreate":
        return "its Deployment has the strategy Recreate"
    return ""


def _allows_replacement(seconds: int | None) -> bool:
    return seconds is not None and (seconds == DEFAULT_TOLERATION or seconds <= SHORT_TOLERATION)


def _tolerations_of_loss(spec: Object, taint: str) -> list[Object]:
    return [
        each
        for each in spec.get("tolerations") or ()
        if each.get("key") in (None, "", taint) and each.get("effect") in (None, "", "NoExecute")
    ]
