"""Reduces Kubernetes objects to the pushed images that they name, and finds the users of an image. No I/O."""

from __future__ import annotations

import json
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from kairos_images.catalog import Image, Reference, parse_reference
from kairos_images.uses import User, Users, Workload
from kairos_sdk.kubernetes.cache import Query
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.pods import owner_of
from kairos_sdk.kubernetes.tables import Table

OWNER = "kairos-images"
"""The field manager of this plugin, and the label `managed-by` of its Jobs."""

MANAGED_BY = "app.kubernetes.io/managed-by"

KINDS = {
    "Deployment": "apps/v1/Deployment",
    "StatefulSet": "apps/v1/StatefulSet",
    "DaemonSet": "apps/v1/DaemonSet",
    "CronJob": "batch/v1/CronJob",
    "Job": "batch/v1/Job",
    "ReplicaSet": "apps/v1/ReplicaSet",
    "ControllerRevision": "apps/v1/ControllerRevision",
    "Pod": "Pod",
}
"""The kinds that name images, and their names for the client."""

MAX_IMAGE = 500
"""Characters of a container's image. A valid reference to a pushed one has under 300."""

PULL_FAILURES = ("ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull")

_CONTAINERS = ("initContainers", "containers", "ephemeralContainers")
_STATUSES = ("initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses")


class Container(NamedTuple):
    """A container, or an image volume, which has no name. `running` is the digest of the image that a pod has got."""

    name: str
    image: str
    reference: Reference | None
    running: str = ""
    cannot_pull: bool = False

    @property
    def digest(self) -> str:
        """The digest of the pushed image that it names, or else that it runs. It is empty if there is neither."""
        return (self.reference.digest or self.running) if self.reference else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """An object's containers that name a pushed image or cannot pull another, and the result of `manager_of`."""

    user: User
    containers: tuple[Container, ...]
    manager: str


def read_record(kind: str, item: Object) -> Record | None:
    """Return the record of an object of one of the `KINDS`, or None if it does not matter."""
    if is_own(item) or (kind == "Pod" and is_finished(item)):
        return None
    containers = tuple(each for each in containers_of(kind, item) if each.reference or each.cannot_pull)
    workload = workload_of(kind, item)
    manager = manager_of(item) if workload.kind == kind else ""
    if not containers and not manager:  # the manager decides on the advice if the workload's pods cannot pull
        return None
    return Record(user=User(workload, _is_past(kind, item)), containers=containers, manager=manager)


def containers_of(kind: str, item: Object) -> list[Container]:
    """Return all containers and image volumes of a pod or of a template."""
    spec = pod_spec_of(kind, item)
    status = item.get("status", {}) if kind == "Pod" else {}
    states = {each["name"]: each for field in _STATUSES for each in status.get(field) or ()}
    images = [(each.get("name", ""), each.get("image")) for field in _CONTAINERS for each in spec.get(field) or ()]
    images += [("", each["image"].get("reference")) for each in spec.get("volumes") or () if each.get("image")]
    return [_container(name, image[:MAX_IMAGE], states.get(name, {})) for name, image in images if image]


def pod_spec_of(kind: str, item: Object) -> Object:
    """Return the spec of a pod or of a template. A ControllerRevision of an operator may have neither."""
    path = {
        "Pod": ("spec",),
        "CronJob": ("spec", "jobTemplate", "spec", "template", "spec"),
        "ControllerRevision": ("data", "spec", "template", "spec"),
    }.get(kind, ("spec", "template", "spec"))
    for field in path:
        inner = item.get(field)
        item = inner if isinstance(inner, dict) else {}
    return item


def workload_of(kind: str, item: Object) -> Workload:
    """Return the workload to which an object belongs."""
    metadata = item["metadata"]
    controller = _controller_of(item)
    owner = owner_of(item) if kind == "Pod" else None
    if owner is None and controller and kind in ("Pod", "Job", "ReplicaSet", "ControllerRevision"):
        owner = controller["kind"], controller["name"]
    kind, name = owner or (kind, metadata["name"])
    return Workload.of(kind, metadata["namespace"], name)


def manager_of(item: Object) -> str:
    """Return the program that would refuse or undo a change of an object's images, such as "helm", or else "".

    Source: kubernetes.io, reference/using-api/server-side-apply, "Field management".
    """
    for entry in item["metadata"].get("managedFields") or ():
        manager = entry.get("manager") or "another program"
        is_by_hand = entry.get("operation") == "Update" and manager.startswith(("kubectl", OWNER))
        if not is_by_hand and '"f:image"' in json.dumps(entry.get("fieldsV1", {}).get("f:spec")):
            return str(manager)
    return str(_controller_of(item).get("kind", ""))


def is_own(item: Object) -> bool:
    """Return True for a Job that only pulls an image, and for its pod."""
    metadata = item["metadata"]
    return metadata["namespace"] == "kube-system" and (metadata.get("labels") or {}).get(MANAGED_BY) == OWNER


def is_finished(pod: Object) -> bool:
    """Return True if a pod will never run again."""
    return pod.get("status", {}).get("phase") in ("Succeeded", "Failed")


class Inventory:
    """Answers from the tables of the `QUERIES`, and from the images that the cluster has."""

    def __init__(self, tables: Iterable[Table[Record]], images: Sequence[Image]) -> None:
        self._tables = tuple(tables)
        self._stored = {(image.name, image.digest): image for image in images}

    def users_of(self, name: str, digest: str, *, has_tag: bool) -> Users:
        """Return the workloads that name or run an image. With `has_tag`, also those that name only its tag."""
        users = [record.user for record in self._find(name)] if has_tag else []
        image = self._stored.get((name, digest))
        # A reference may also have the digest of the manifest for one CPU.
        for each in {f"sha256:{blob.digest}" for blob in image.files} if image else {digest}:
            for record in self._find((name.partition(":")[0], each)):
                if any(
                    self._belongs_to(name, container) for container in record.containers if container.digest == each
                ):
                    users.append(record.user)
        return Users.of(users)

    def _belongs_to(self, name: str, container: Container) -> bool:
        """Several tags may have one digest. The registry serves it from any of them, but the container's own counts."""
        assert container.reference is not None
        own = container.reference.name
        return own == name or (own, container.digest) not in self._stored

    def _find(self, term: Hashable) -> Iterator[Record]:
        return (record for table in self._tables for record in table.find(term).values())


def _container(name: str, image: str, status: Object) -> Container:
    waiting = status.get("state", {}).get("waiting", {})
    running = status.get("imageID", "").rpartition("@")[2][:MAX_IMAGE]
    return Container(name, image, parse_reference(image), running, waiting.get("reason") in PULL_FAILURES)


def _is_past(kind: str, item: Object) -> bool:
    if kind == "ReplicaSet":
        return bool(_controller_of(item)) and item["spec"].get("replicas") == 0
    if kind == "Job":
        conditions = item.get("status", {}).get("conditions") or ()
        return any(each["type"] in ("Complete", "Failed") and each["status"] == "True" for each in conditions)
    return kind == "ControllerRevision"


def _controller_of(item: Object) -> Object:
    return next((each for each in item["metadata"].get("ownerReferences") or () if each.get("controller")), {})


def _read_revision(item: Object) -> Record | None:
    """The API server does not validate its data, so an odd one must not count as missing information."""
    try:
        return read_record("ControllerRevision", item)
    except TypeError, AttributeError, LookupError:
        return None


def _terms(record: Record) -> Iterator[Hashable]:
    for container in record.containers:
        if container.reference and not container.reference.digest:
            yield container.reference.name
        if container.reference and container.digest:
            yield container.reference.repository, container.digest


QUERIES = {kind: Query(path, partial(read_record, kind), index=_terms) for kind, path in KINDS.items()}
QUERIES["ControllerRevision"] = Query(KINDS["ControllerRevision"], _read_revision, index=_terms)
