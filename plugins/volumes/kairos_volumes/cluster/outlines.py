"""What a master keeps in memory of each PersistentVolume and each claim. An outline has the shape of its object."""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterator
from typing import Any

from kairos_sdk.kubernetes.cache import Query
from kairos_volumes.claims import (
    BACKUP,
    MACHINES,
    RESTORE,
    Object,
    annotations_of,
    claim_of,
    controller_of,
    is_ephemeral,
)
from kairos_volumes.cluster.provisioned_claims import (
    PROVISIONED_BY,
    SELECTED_NODE,
    WANTED_PROVISIONER,
    is_released,
    selected_node,
)
from kairos_volumes.restore import saved_volumes

BOUND = "bound"
"""The index term of the volumes whose claim may exist. The term ("claim", NAMESPACE/NAME) finds those of one claim."""

RELEASED = "released"
"""The index term of the volumes that the provisioner must delete."""

WAITING = "waiting"
"""The index term of the claims that wait for the provisioner."""

LOST = "lost"
"""The index term of the claims in the phase Lost."""

MAX_TEXT = 300
"""Characters that are kept of a text in a claim, which any user can write. No valid value is longer."""

_UNUSED = ("capacity", "mountOptions", "storageClassName")


def outline_of_volume(volume: Object) -> Object:
    """Return the fields of a PersistentVolume that the plugin reads."""
    metadata = _only(volume["metadata"], ("name", "uid", "deletionTimestamp"))
    metadata["annotations"] = _only(annotations_of(volume), (MACHINES, RESTORE, PROVISIONED_BY))
    spec = {name: value for name, value in volume["spec"].items() if name not in _UNUSED}
    if "claimRef" in spec:
        spec["claimRef"] = _only(spec["claimRef"], ("namespace", "name", "uid"))
    return {"metadata": metadata, "spec": spec, "status": _only(volume.get("status", {}), ("phase",))}


def outline_of_claim(claim: Object) -> Object:
    """Return the fields of a PersistentVolumeClaim that the plugin reads."""
    annotations = _only(annotations_of(claim), (BACKUP, SELECTED_NODE, WANTED_PROVISIONER))
    metadata = {
        "uid": claim["metadata"]["uid"],
        "annotations": {name: text.strip()[:MAX_TEXT] for name, text in annotations.items()},
        "namespace": claim["metadata"].get("namespace", ""),
        "ownerReferences": _outline_of_owners(claim),
    }
    spec = {"volumeName": claim["spec"].get("volumeName", "")[:MAX_TEXT]}
    return {"metadata": metadata, "spec": spec, "status": _only(claim.get("status", {}), ("phase",))}


def sibling_term(claim: Object) -> Hashable:
    """Return the index term of the claims that have the same controller as this one. Without one, it finds none."""
    return "controller", claim["metadata"]["namespace"], controller_of(claim)


def _outline_of_owners(claim: Object) -> tuple[Object, ...]:
    if is_ephemeral(claim):
        return ({"kind": "Pod"},)
    if uid := controller_of(claim):
        return ({"controller": True, "uid": uid[:MAX_TEXT]},)
    return ()


def _outline_of_saved(config_map: Object) -> Object | None:
    volume = saved_volumes.saved_volume(config_map)
    return outline_of_volume(volume) if volume else None


def _only(fields: Object, names: Collection[str]) -> dict[str, Any]:
    return {name: fields[name] for name in names if name in fields}


def _volume_terms(volume: Object) -> Iterator[Hashable]:
    if claim := claim_of(volume):
        yield "claim", claim
        if volume["spec"]["claimRef"].get("uid") and volume["status"].get("phase") not in ("Released", "Failed"):
            yield BOUND
    if is_released(volume):
        yield RELEASED


def _saved_terms(volume: Object) -> Iterator[Hashable]:
    yield "claim", claim_of(volume)
    yield "name", volume["metadata"]["name"]


def _claim_terms(claim: Object) -> Iterator[Hashable]:
    if selected_node(claim):
        yield WAITING
    if claim["status"].get("phase") == "Lost":
        yield LOST
    if controller_of(claim):
        yield sibling_term(claim)


VOLUMES = Query("PersistentVolume", outline_of_volume, index=_volume_terms)
CLAIMS = Query("PersistentVolumeClaim", outline_of_claim, index=_claim_terms)
SAVED = Query(
    "ConfigMap", _outline_of_saved, index=_saved_terms, namespace=saved_volumes.NAMESPACE, selector=saved_volumes.SAVED
)
