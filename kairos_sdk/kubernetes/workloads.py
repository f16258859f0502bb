"""Describes workloads, and how they use claims. No I/O. Source: kubernetes.io, concepts/workloads/controllers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.pods import (
    MAX_CLAIMS,
    MAX_MESSAGE,
    Pod,
    Template,
    containers_of,
    read_only_volumes,
    read_template,
    require_at_most,
    words_of,
)

__all__ = ["Use", "Workload"]

KINDS = {
    "Deployment": "apps/v1/Deployment",
    "StatefulSet": "apps/v1/StatefulSet",
    "DaemonSet": "apps/v1/DaemonSet",
    "CronJob": "batch/v1/CronJob",
}
"""The kinds that have a pod template, and their names for the client."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Workload:
    """A Deployment, StatefulSet, DaemonSet or CronJob, or a Pod that belongs to none of them.

    `replicas` is the number of pods that a controller keeps running. It `returns` if a controller replaces a deleted
    pod. `claim_templates` says for each of a StatefulSet's claims, without "-ORDINAL", whether it is read-only.
    `failure` says why the controller cannot create a pod, if its status shows that.
    """

    kind: str
    namespace: str
    name: str
    uid: str
    template: Template
    replicas: int
    returns: bool = True
    first_ordinal: int = 0
    claim_templates: Mapping[str, bool] = field(default_factory=dict)
    failure: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}"

    def template_of(self, ordinal: int | None) -> Template:
        """Return the template of one replica of a StatefulSet, with its own claims. For None, return `template`."""
        if ordinal is None:
            return self.template
        own = {f"{stem}-{ordinal}": is_read_only for stem, is_read_only in self.claim_templates.items()}
        return replace(self.template, claims={**self.template.claims, **own})


@dataclass(frozen=True, slots=True, kw_only=True)
class Use:
    """A workload that uses a claim, or only the replica `ordinal` of a StatefulSet. `pods` are those with the claim.

    `template` is that of its future pods. It is None if they will not have the claim, or if the workload is a Pod.
    """

    workload: Workload
    ordinal: int | None = None
    template: Template | None = None
    pods: tuple[Pod, ...] = ()

    @property
    def templates(self) -> list[Template]:
        """The template, and the pods that have not finished. Each names claims that are needed on one node."""
        running = [pod.template for pod in self.pods if not pod.is_finished]
        return [self.template, *running] if self.template else running

    @property
    def claims(self) -> dict[str, bool]:
        """All claims of `templates`, and whether they are only read."""
        found: dict[str, bool] = {}
        for template in self.templates:
            for claim, is_read_only in template.claims.items():
                found[claim] = found.get(claim, True) and is_read_only
        return found

    @property
    def expects_pod(self) -> bool:
        """True if a controller starts a pod with the claim as soon as there is none."""
        workload = self.workload
        if workload.kind == "Pod":
            return workload.replicas > 0
        position = 0 if self.ordinal is None else self.ordinal - workload.first_ordinal
        return self.template is not None and 0 <= position < workload.replicas


def read_workload(kind: str, item: Object) -> Workload:
    """Return the record of an object of one of the `KINDS`. Raises ValueError if it is over a limit."""
    metadata = item["metadata"]
    spec = item["spec"]
    namespace = metadata["namespace"]
    template = pod_template_of(kind, item)
    names = [each["metadata"]["name"] for each in spec.get("volumeClaimTemplates") or ()]
    require_at_most(MAX_CLAIMS, len(names), "claim templates")
    if names:  # a claim template takes the place of the pod's volume of the same name
        others = [each for each in template["spec"].get("volumes") or () if each.get("name") not in names]
        template = {**template, "spec": {**template["spec"], "volumes": others}}
    read_only = read_only_volumes(containers_of(template.get("spec", {})))
    conditions = item.get("status", {}).get("conditions") or ()
    failures = (each for each in conditions if (each["type"], each["status"]) == ("ReplicaFailure", "True"))
    return Workload(
        kind=kind,
        namespace=namespace,
        name=metadata["name"],
        uid=metadata.get("uid", ""),
        template=read_template(template, namespace),
        replicas=_replicas_of(kind, item),
        first_ordinal=int((spec.get("ordinals") or {}).get("start", 0)),
        claim_templates={f"{namespace}/{name[:MAX_MESSAGE]}-{metadata['name']}": name in read_only for name in names},
        failure=words_of(next(failures, {})),
    )


def pod_as_workload(pod: Pod) -> Workload:
    """Return the workload of a pod that has no controller, or one that is not among the `KINDS`."""
    return Workload(
        kind="Pod",
        namespace=pod.namespace,
        name=pod.name,
        uid=pod.uid,
        template=pod.template,
        replicas=int(pod.has_controller and pod.is_active),
        returns=pod.has_controller,
    )


def pod_template_of(kind: str, item: Object) -> Object:
    """Return the pod template in an object of one of the `KINDS`."""
    spec = item["spec"]["jobTemplate"]["spec"] if kind == "CronJob" else item["spec"]
    template: Object = spec["template"]
    return template


def split_ordinal(name: str) -> tuple[str, int | None]:
    """Split "data-db-0" into "data-db" and 0. A name without an ordinal gives None."""
    stem, _, suffix = name.rpartition("-")
    is_ordinal = suffix.isdecimal() and str(int(suffix)) == suffix
    return (stem, int(suffix)) if stem and is_ordinal else (name, None)


def _replicas_of(kind: str, item: Object) -> int:
    if kind == "CronJob" or "deletionTimestamp" in item["metadata"]:
        return 0
    if kind == "DaemonSet":
        return int(item.get("status", {}).get("desiredNumberScheduled", 1))
    return int(item["spec"].get("replicas", 1))
