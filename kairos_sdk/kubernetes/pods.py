"""Reduces pods and pod templates to small records. No I/O.

Source: kubernetes.io, concepts/workloads/pods/pod-lifecycle; pkg/kubelet/prober/worker.go in Kubernetes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from kairos_sdk.kubernetes.client import Object
from kairos_sdk.text import clean

__all__ = ["Pod", "Template", "Trouble"]

MAX_CLAIMS = 64
"""Claims of one pod. Each change of the pod costs work for each of them."""

MAX_CONTAINERS = 256
"""Containers of one pod, whose images stay in memory."""

MAX_LABELS = 256
"""Labels of one pod, which stay in memory."""

MAX_PORTS = 256
"""Ports of one pod that stay in memory. The lowest are kept."""

MAX_MESSAGE = 500
"""Characters of an image's name or of a message from Kubernetes."""

_STARTING = ("ContainerCreating", "PodInitializing")
"""The only reasons for which a container waits without an error."""

_NOT_STARTED = ("StartError", "ContainerCannotRun")
"""The reasons with which containerd and Docker end a container whose command they could not run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Template:
    """What a pod has in common with a pod template. `claims` says for each NAMESPACE/NAME whether it is read-only.

    `pause_limit` is the time in seconds after which a liveness probe may restart a container that does not answer.
    `ports` are those that its containers declare. They may listen on others too.
    """

    labels: Mapping[str, str]
    claims: Mapping[str, bool]
    images: tuple[str, ...]
    pause_limit: float | None
    ports: tuple[int, ...] = ()


class Trouble(NamedTuple):
    """Why a pod is not ready, in Kubernetes' words. It `is_stuck` after an error, and not while it only starts."""

    message: str
    is_stuck: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Pod:
    """A pod. `owner` is the kind and the name of the workload that its controller suggests, which may not exist.

    `annotations` are only the names of those below `kairos.io/`. It `has_sandbox` once its volumes are mounted and its
    network is up. `trouble` is None if the pod is ready.
    """

    namespace: str
    name: str
    uid: str
    owner: tuple[str, str] | None
    has_controller: bool
    template: Template
    annotations: tuple[str, ...]
    node: str
    phase: str
    has_sandbox: bool
    is_terminating: bool
    trouble: Trouble | None
    unix_created: float = 0.0
    restarts: int = 0  # of all its containers

    @property
    def is_finished(self) -> bool:
        """True if the pod will never run again."""
        return self.phase in ("Succeeded", "Failed")

    @property
    def is_active(self) -> bool:
        """True if the pod is neither finished nor being deleted."""
        return not self.is_finished and not self.is_terminating


def read_pod(item: Object) -> Pod:
    """Return the record of a pod. Raises ValueError if the pod is over a limit."""
    metadata = item["metadata"]
    annotations = [name for name in metadata.get("annotations") or () if name.startswith("kairos.io/")]
    created = metadata.get("creationTimestamp")
    return Pod(
        namespace=metadata["namespace"],
        name=metadata["name"],
        uid=metadata.get("uid", ""),
        owner=owner_of(item),
        has_controller=bool(_controller_of(item)),
        template=read_template(item, metadata["namespace"]),
        annotations=tuple(sorted(annotations)[:MAX_LABELS]),
        node=item.get("spec", {}).get("nodeName", ""),
        phase=item.get("status", {}).get("phase", "Pending"),
        has_sandbox=_conditions(item.get("status", {})).get("PodReadyToStartContainers", {}).get("status") == "True",
        is_terminating="deletionTimestamp" in metadata,
        trouble=trouble_of(item.get("status", {})),
        unix_created=datetime.fromisoformat(created).timestamp() if created else 0.0,
        restarts=sum(each.get("restartCount", 0) for each in item.get("status", {}).get("containerStatuses") or ()),
    )


def read_template(item: Object, namespace: str) -> Template:
    """Return the record of a pod template, or of a pod's labels and spec. Raises ValueError if it is over a limit."""
    spec = item.get("spec", {})
    labels = item.get("metadata", {}).get("labels") or {}
    containers = containers_of(spec)
    sources = claim_sources(spec)
    require_at_most(MAX_CLAIMS, len(sources), "claims")
    require_at_most(MAX_CONTAINERS, len(containers), "containers")
    require_at_most(MAX_LABELS, len(labels), "labels")
    read_only = read_only_volumes(containers)
    claims: dict[str, bool] = {}
    for volume, source in sources.items():
        claim = f"{namespace}/{source['claimName'][:MAX_MESSAGE]}"
        claims[claim] = claims.get(claim, True) and (source.get("readOnly") is True or volume in read_only)
    probes = [each["livenessProbe"] for each in containers if each.get("livenessProbe")]
    ports = {int(port["containerPort"]) for each in containers for port in each.get("ports") or ()}
    return Template(
        labels=dict(labels),
        claims=claims,
        images=tuple(sorted({each["image"][:MAX_MESSAGE] for each in containers if each.get("image")})),
        pause_limit=min(map(_pause_limit, probes), default=None),
        ports=tuple(sorted(ports)[:MAX_PORTS]),
    )


def require_at_most(limit: int, count: int, what: str) -> None:
    """Raise ValueError if an object has too many of something."""
    if count > limit:
        raise ValueError(f"it has {count} {what}, and Kairos reads at most {limit}")


def containers_of(spec: Object) -> list[Object]:
    """Return the init containers, which include the sidecars, and the ordinary ones."""
    return [*(spec.get("initContainers") or ()), *(spec.get("containers") or ())]


def claim_sources(spec: Object) -> dict[str, Object]:
    """Return the field `persistentVolumeClaim` of each volume that has one, by the volume's name."""
    volumes = enumerate(spec.get("volumes") or ())
    return {each.get("name", str(n)): source for n, each in volumes if (source := each.get("persistentVolumeClaim"))}


def read_only_volumes(containers: Iterable[Object]) -> set[str]:
    """Return the names of the volumes that are mounted, but never for writing."""
    mounts = [mount for each in containers for mount in each.get("volumeMounts") or ()]
    written = {mount["name"] for mount in mounts if not mount.get("readOnly")}
    return {mount["name"] for mount in mounts} - written


def owner_of(pod: Object) -> tuple[str, str] | None:
    """Return the kind and name of a pod's workload. Its ReplicaSet or Job is named after it, so neither is read."""
    controller = _controller_of(pod)
    name = controller.get("name", "")
    stem, _, suffix = name.rpartition("-")
    match controller.get("apiVersion"), controller.get("kind"):
        case "apps/v1", ("StatefulSet" | "DaemonSet") as kind:
            return kind, name
        case "apps/v1", "ReplicaSet" if suffix == (pod["metadata"].get("labels") or {}).get("pod-template-hash"):
            return "Deployment", stem
        case "batch/v1", "Job" if suffix.isdecimal() and len(suffix) >= 8:  # its scheduled time, in minutes since 1970
            return "CronJob", stem
    return None


def _controller_of(item: Object) -> Object:
    return next((each for each in item["metadata"].get("ownerReferences") or () if each.get("controller")), {})


def _pause_limit(probe: Object) -> float:
    """The first probe may start with the pause, and the kubelet starts none before the previous one has timed out.

    An exec probe in a frozen cgroup either times out too, or ends with a runtime error, which the kubelet ignores.
    """
    timeout = probe.get("timeoutSeconds") or 1
    period = probe.get("periodSeconds") or 10
    failures = probe.get("failureThreshold") or 3
    return float((failures - 1) * max(period, timeout) + timeout)


def _conditions(status: Object) -> dict[str, Object]:
    return {each["type"]: each for each in status.get("conditions") or ()}


def trouble_of(status: Object) -> Trouble | None:
    """Return why the pod with this status is not ready, or None if it is."""
    conditions = _conditions(status)
    ready = conditions.get("Ready", {})
    scheduled = conditions.get("PodScheduled", {})
    if ready.get("status") == "True":
        return None
    if scheduled.get("status") == "False":
        return Trouble(words_of(scheduled), is_stuck=True)
    if status.get("phase") == "Failed" and status.get("reason"):  # the kubelet has rejected or evicted it
        return Trouble(words_of(status), is_stuck=True)
    containers = [*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())]
    for container in containers:
        if message := _error_of(container):
            return Trouble(message, is_stuck=True)
    waiting: Object = next((each["state"]["waiting"] for each in containers if "waiting" in each.get("state", {})), {})
    return Trouble(words_of(waiting) or words_of(ready) or clean(status.get("phase", "Pending")))


def _error_of(container: Object) -> str:
    state = container.get("state", {})
    if "waiting" in state and state["waiting"].get("reason", _STARTING[0]) not in _STARTING:
        return words_of(state["waiting"]) + _last_exit(container)
    # Between its restarts, a crashing container is not always shown as waiting.
    if (code := state.get("terminated", {}).get("exitCode")) and container.get("restartCount"):
        name = clean(container.get("name"))
        return f"{_words_of_exit(state['terminated'])} (container {name}, exit code {int(code)})"
    return ""


def _last_exit(container: Object) -> str:
    """CrashLoopBackOff alone does not tell a lack of memory from a bug."""
    last = container.get("lastState", {}).get("terminated")
    if not last or container["state"]["waiting"]["reason"] != "CrashLoopBackOff":
        return ""
    return f" (last state: {_words_of_exit(last)}, exit code {int(last.get('exitCode', 0))})"


def _words_of_exit(state: Object) -> str:
    """The message is the runtime's if the container could not start. Otherwise it may be the application's log."""
    return words_of(state) if state.get("reason") in _NOT_STARTED else clean(state.get("reason"))


def words_of(item: Object) -> str:
    """Return the reason and the message of a condition, a state or an event, in a form that is safe to show."""
    text = ": ".join(str(item[field])[: 2 * MAX_MESSAGE] for field in ("reason", "message") if item.get(field))
    return clean(" ".join(text.split()), MAX_MESSAGE)
