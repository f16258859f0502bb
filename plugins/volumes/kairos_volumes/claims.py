"""Describes a PersistentVolume as a `Volume`. No I/O. Source: kubernetes.io, concepts/storage/persistent-volumes."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from kairos_sdk.kubernetes.local_volumes import nodes_of
from kairos_sdk.kubernetes.opt_outs import is_opt_out
from kairos_volumes.volume import Volume

if TYPE_CHECKING:
    from kairos_core import Member
    from kairos_sdk.kubernetes.machines import NodeMachines

type Object = Mapping[str, Any]

BACKUP = "kairos.io/backup"
"""The annotation of a claim that turns backups off ("no"), or only the freeze ("live")."""

MACHINES = "kairos.io/machines"
"""The annotation of a PersistentVolume with `Volume.machines`."""

RESTORE = "kairos.io/restore"
"""The annotation of a PersistentVolume with `Volume.restore`."""

MAX_MACHINES = 4
"""Owners of a volume that its annotation remembers."""

_METADATA = ("name", "labels", "finalizers", "ownerReferences")
_NOT_SOURCES = ("accessModes", "capacity", "claimRef", "mountOptions", "nodeAffinity")


def annotations_of(item: Object) -> Mapping[str, str]:
    """Return the annotations of a Kubernetes object."""
    return item["metadata"].get("annotations") or {}


def claim_of(volume: Object) -> str:
    """Return the claim of a PersistentVolume as NAMESPACE/NAME, or ""."""
    claim = volume["spec"].get("claimRef")
    return f"{claim['namespace']}/{claim['name']}" if claim else ""


def path_of(volume: Object) -> str:
    """Return the directory of a local or hostPath volume, or ""."""
    spec = volume["spec"]
    source = spec.get("local") or spec.get("hostPath") or {}
    return "" if spec.get("volumeMode") == "Block" else str(source.get("path", ""))


def is_shared(volume: Object) -> bool:
    """Return True if a local or hostPath volume declares that several nodes have its directory."""
    is_for_many = not {"ReadWriteMany", "ReadOnlyMany"}.isdisjoint(volume["spec"].get("accessModes", ()))
    return is_for_many and bool(path_of(volume)) and len(nodes_of(volume)) != 1


def users_of(claim: str, pods: Sequence[Object]) -> list[Object]:
    """Return those of a claim's pods that have a node."""
    return [pod for pod in pods_of(claim, pods) if pod["spec"].get("nodeName")]


def pods_of(claim: str, pods: Sequence[Object]) -> list[Object]:
    """Return those of a namespace's pods that name a claim, and have not ended."""
    name = claim.partition("/")[2]
    return [
        pod
        for pod in pods
        if pod.get("status", {}).get("phase") not in ("Succeeded", "Failed")
        if any(
            each.get("persistentVolumeClaim", {}).get("claimName") == name for each in pod["spec"].get("volumes", ())
        )
    ]


def describe(volume: Object, claim: Object, used_on: Collection[str], known: NodeMachines) -> Volume:
    """Describe a bound volume. `used_on` are the nodes of its pods, which matter only if it has no node affinity.

    The first machine that is recorded as the volume's node owns the data. A later machine with that name has an empty
    directory, so it must not take over before a restore. Only the owner of a shared volume follows its pods.
    """
    nodes = nodes_of(volume) or set(used_on)
    unsupported = _unsupported(volume, nodes)
    machines = annotations_of(volume).get(MACHINES, "")
    node = next(iter(nodes)) if len(nodes) == 1 else ""
    follows_pods = is_shared(volume)
    if (follows_pods or not machines) and not unsupported and (user := known.machine_of(node)):
        machines = with_owner(volume, str(user.peer))
    owner = known.member(machines.partition(",")[0])
    if owner and not nodes:
        node = next(iter(known.nodes_of(owner.peer)), "")
    is_gone = bool(machines) or (bool(node) and known.is_gone(node))
    is_stranded = (not follows_pods and _is_displaced(owner, node, known)) if owner else is_gone
    return Volume(
        claim=claim_of(volume),
        uid=claim["metadata"]["uid"],
        name=volume["metadata"]["name"],
        path=path_of(volume),
        node=node,
        machines=machines,
        mode=mode_of(claim),
        unsupported=unsupported,
        restore=annotations_of(volume).get(RESTORE, ""),
        is_stranded=is_stranded and not unsupported,
        is_shared=follows_pods,
    )


def is_ephemeral(claim: Object) -> bool:
    """Return True if a claim is deleted with its pod."""
    return any(each.get("kind") == "Pod" for each in claim["metadata"].get("ownerReferences") or ())


def controller_of(claim: Object) -> str:
    """Return the UID of the object that controls a claim, or ""."""
    owners = claim["metadata"].get("ownerReferences") or ()
    return next((str(each.get("uid", "")) for each in owners if each.get("controller")), "")


def mode_of(claim: Object) -> str:
    """Return a claim's `Volume.mode`."""
    value = annotations_of(claim).get(BACKUP, "")
    if is_ephemeral(claim) or is_opt_out(value):
        return "no"
    return "live" if value.strip().lower() == "live" else ""


def _is_displaced(owner: Member, node: str, known: NodeMachines) -> bool:
    """Return True if the records show that a machine is not a Node. A missing record shows nothing."""
    if (machine := known.machine_of(node)) is not None:
        return machine.peer != owner.peer
    return bool(known.nodes_of(owner.peer))


def _unsupported(volume: Object, nodes: Collection[str]) -> str:
    spec = volume["spec"]
    if "csi" in spec:
        return f"it belongs to the CSI driver {spec['csi'].get('driver')}"
    if spec.get("volumeMode") == "Block":
        return "it is a block device"
    if not path_of(volume):
        kinds = [name for name, value in spec.items() if isinstance(value, dict) and name not in _NOT_SOURCES]
        return f"its type is {', '.join(kinds) or 'unknown'}"
    return "several nodes use it" if len(nodes) > 1 else ""


def join_machines(*lists: str) -> str:
    """Return a value of `Volume.machines` with the machines of several, in their order."""
    machines = dict.fromkeys(filter(None, ",".join(lists).split(",")))
    return ",".join(list(machines)[:MAX_MACHINES])


def with_owner(volume: Object, peer: str) -> str:
    """Return a PersistentVolume's annotation `MACHINES`, with another machine first. `peer` may name several."""
    return join_machines(peer, annotations_of(volume).get(MACHINES, ""))


def successor_of(original: Object, outcome: str, place: tuple[str, str, str] | None = None) -> Object:
    """Return a copy of a PersistentVolume to create, for the same claim.

    `place` is where the data is now, if that has changed: the peer IDs, the node, and the node's label `hostname`.
    """
    spec = dict(original["spec"])
    annotations = {**annotations_of(original), RESTORE: outcome.strip()}
    spec["claimRef"] = {key: value for key, value in spec["claimRef"].items() if key != "resourceVersion"}
    if place is not None:
        peer, node, host_name = place
        annotations[MACHINES] = with_owner(original, peer)
        annotations |= {key: node for key in annotations if key.endswith("/selected-node")}
        if nodes_of(original) != {node}:
            rule = {"key": "kubernetes.io/hostname", "operator": "In", "values": [host_name]}
            spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}}
    kept = {key: value for key, value in original["metadata"].items() if key in _METADATA}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {**kept, "annotations": annotations},
        "spec": spec,
    }
