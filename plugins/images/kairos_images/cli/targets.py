"""Decides what an update does to a workload, and when its rollout is complete. No I/O.

A program that uses server-side apply, as Helm 4 and Flux do, fails if another one has changed a field that it sets. So
an update changes an image field only if no such program manages it, and otherwise only adds an annotation.

Source: kubernetes.io, reference/using-api/server-side-apply, and the status of each kind in reference/kubernetes-api.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from kairos_images.catalog import CURRENT, PREVIOUS, Image, Reference, parse_reference
from kairos_images.records import Container, containers_of, is_finished, manager_of, pod_spec_of, workload_of
from kairos_images.uses import Workload
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.pods import Trouble, read_pod
from kairos_sdk.text import clean

ROLLED = ("Deployment", "StatefulSet", "DaemonSet")
"""The kinds whose controllers replace their pods after a change."""

RESTARTED_AT = "kairos.io/restarted-at"
"""Not kubectl's annotation, because some charts set that one."""


@dataclass(frozen=True, slots=True)
class Goal:
    """The image that a tag names now, and the digests of its earlier ones."""

    image: Image
    earlier: Collection[str]

    @classmethod
    def of(cls, image: Image, stored: Sequence[Image]) -> Goal:
        """Return the goal for a current image. A digest that another tag still names may be meant as that version."""
        tagged = {each.digest for each in stored if each.state == CURRENT and each.repository == image.repository}
        earlier = {each.digest for each in stored if each.state == PREVIOUS and each.name == image.name}
        return cls(image, earlier - tagged)

    def concerns(self, reference: Reference | None) -> bool:
        """Return True if a reference has the tag, or has no tag and the digest of one of the tag's images."""
        if reference is None or reference.repository != self.image.repository:
            return False
        if reference.tag:
            return reference.name == self.image.name
        return reference.digest == self.image.digest or reference.digest in self.earlier

    def is_pinned_to_other(self, reference: Reference | None) -> bool:
        return reference is not None and self.concerns(reference) and reference.digest not in ("", self.image.digest)

    def containers(self, kind: str, item: Object) -> list[Container]:
        """Return the containers of an object that this concerns. A debugging container cannot be replaced."""
        debugging = {each["name"] for each in pod_spec_of(kind, item).get("ephemeralContainers") or ()}
        found = (each for each in containers_of(kind, item) if each.name and each.name not in debugging)
        return [each for each in found if self.concerns(each.reference)]

    def is_run_by(self, pod: Object, aliases: Collection[str]) -> bool:
        """Return True if a pod has the image. `aliases` are other digests under which nodes report the same one."""
        return all(each.digest in (self.image.digest, *aliases) for each in self.containers("Pod", pod))


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """A Deployment, StatefulSet, DaemonSet or CronJob that uses the tag."""

    workload: Workload
    item: Object
    has_plain_tag: bool
    has_other_digest: bool

    @property
    def manager(self) -> str:
        """The program that alone may replace the digest, or empty if there is no such obstacle."""
        return manager_of(self.item) if self.has_other_digest else ""


def read_target(kind: str, item: Object, goal: Goal) -> Target | None:
    """Return the target for an object, or None if it does not use the tag."""
    references = [each.reference for each in goal.containers(kind, item) if each.reference]
    if not references or "deletionTimestamp" in item["metadata"]:
        return None
    return Target(
        workload=workload_of(kind, item),
        item=item,
        has_plain_tag=any(not each.digest for each in references),
        has_other_digest=any(map(goal.is_pinned_to_other, references)),
    )


def is_active(pod: Object) -> bool:
    """Return True if a pod is neither finished nor being deleted."""
    return not is_finished(pod) and "deletionTimestamp" not in pod["metadata"]


def pods_of(workload: Workload, pods: Sequence[Object]) -> list[Object]:
    """Return the pods of a workload that are active."""
    return [pod for pod in pods if is_active(pod) and workload_of("Pod", pod) == workload]


def with_new_digest(kind: str, item: Object, goal: Goal) -> Object:
    """Return a merge patch that replaces the earlier digests. It has whole lists, so it must name the version."""
    spec = pod_spec_of(kind, item)
    lists = {field: [_renewed(each, goal) for each in spec[field]] for field in _LISTS if spec.get(field)}
    patch: dict[str, Any] = {"spec": {"template": {"spec": lists}}}
    return {"spec": {"jobTemplate": patch}} if kind == "CronJob" else patch


def with_restart(time: str) -> Object:
    """Return a merge patch that makes a controller replace its pods."""
    return {"spec": {"template": {"metadata": {"annotations": {RESTARTED_AT: time}}}}}


def why_pods_stay(kind: str, item: Object) -> str:
    """Return why a controller does not replace all its pods after a change, with advice. It is empty if it does."""
    spec = item["spec"]
    strategy = spec.get("updateStrategy") or {}
    if spec.get("paused"):
        metadata = item["metadata"]
        return f"it is paused. Run: kubectl rollout resume -n {metadata['namespace']} deployment/{metadata['name']}"
    if strategy.get("type") == "OnDelete":
        return "its update strategy is OnDelete. Delete its pods"
    if kind == "StatefulSet" and (strategy.get("rollingUpdate") or {}).get("partition"):
        return "its update strategy has a partition. Set it to 0"
    return ""


def rollout_progress(kind: str, item: Object) -> str:
    """Return what the rollout of one of the `ROLLED` kinds waits for. It is empty if the rollout is complete."""
    status = item.get("status", {})
    if status.get("observedGeneration", 0) < item["metadata"].get("generation", 0):
        return "its controller has not seen the change yet"
    if kind == "DaemonSet":
        wanted = status.get("desiredNumberScheduled", 0)
        updated = status.get("updatedNumberScheduled", 0)
        present = status.get("currentNumberScheduled", 0)
        available = status.get("numberAvailable", 0)
    else:
        wanted = item["spec"].get("replicas", 1)
        updated = status.get("updatedReplicas", 0)
        present = status.get("replicas", 0)
        available = status.get("availableReplicas", 0)
    if updated < wanted:
        return f"{updated} of {wanted} pods are replaced"
    if present > updated or available < wanted:
        return "not all new pods are ready"
    return ""


class Obstacle(NamedTuple):
    """What a rollout waits for, and the advice if it stays. `subject` is a pod or a workload that may need help."""

    message: str
    advice: str
    subject: str = ""


def obstacle_of(workload: Workload, item: Object, pods: Sequence[Object], old: Collection[str]) -> Obstacle | None:
    """Return what keeps a rollout from being complete. `old` has the UIDs of the pods that it replaces."""
    kind, namespace, name = workload
    if not (progress := rollout_progress(kind, item)):
        return None
    advice = f"See: kubectl describe -n {namespace} {kind.lower()}/{name}"
    if refusal := _refusal_of(item):
        return Obstacle(refusal, advice, str(workload))
    found = [Obstacle(progress, advice)]
    for pod in sorted(pods_of(workload, pods), key=lambda each: each["metadata"]["uid"] not in old):
        if (trouble := _trouble_of(pod)) is None:
            continue
        pod_name = pod["metadata"]["name"]
        message = f"{pod_name}: {trouble.message}"
        if pod["metadata"]["uid"] not in old:
            found.append(Obstacle(message, advice, pod_name if trouble.is_stuck else ""))
        elif kind == "StatefulSet":  # kubernetes.io, concepts/workloads/controllers/statefulset, "Forced rollback"
            delete = f"kubectl delete pod -n {namespace} {pod_name}"
            found.append(Obstacle(message, f"A StatefulSet replaces only ready pods. Run: {delete}", pod_name))
        else:  # the update may be its cure
            found.append(Obstacle(message, advice))
    return max(reversed(found), key=lambda each: bool(each.subject))


def _refusal_of(item: Object) -> str:
    """Return why the API server refuses the new pods of a Deployment, such as a quota, or an empty text."""
    for each in item.get("status", {}).get("conditions") or ():
        if (each["type"], each["status"]) == ("ReplicaFailure", "True"):
            return clean(f"{each.get('reason')}: {each.get('message')}", 500)
    return ""


def _trouble_of(pod: Object) -> Trouble | None:
    try:
        return read_pod(pod).trouble
    except ValueError:
        return None


def _renewed(container: Object, goal: Goal) -> Object:
    if goal.is_pinned_to_other(parse_reference(container.get("image", ""))):
        return {**container, "image": goal.image.reference}
    return container


_LISTS = ("initContainers", "containers")
