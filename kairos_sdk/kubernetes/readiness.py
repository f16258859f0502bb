"""Says whether workloads are ready, and if not, why, in Kubernetes' own words."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from kairos_core import EngineError
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.pods import Pod, Trouble, owner_of, read_pod, words_of
from kairos_sdk.kubernetes.tables import key_of
from kairos_sdk.kubernetes.workloads import Use, Workload

__all__ = [
    "Readiness",
    "WarningEvent",
    "explain_missing_pod",
    "explain_pod",
    "read_use",
    "read_warning",
    "readiness_of",
]

_BEFORE_START = ("FailedMount", "FailedAttachVolume", "FailedMapVolume", "FailedCreatePodSandBox")
"""The events that say why a pod stays in ContainerCreating, which its status does not."""

_PROBE_FAILED = ("Unhealthy",)
_NOT_CREATED = ("FailedCreate",)


class WarningEvent(NamedTuple):
    """An event that explains why the object with the `uid` is not ready. `words` has the reason and the message."""

    time: str
    uid: str
    reason: str
    words: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Readiness:
    """It `is_ready` if there is a pod, none is missing, and all are Ready. Terminating and finished pods are ignored.

    It `is_stuck` if Kubernetes reports an error. Kubernetes keeps trying, so that may pass. `reason` starts with the
    name of a pod, or of a workload that lacks one.
    """

    is_ready: bool
    is_scheduled: bool
    is_stuck: bool = False
    reason: str = ""


async def readiness_of(api: KubernetesClient, uses: Sequence[Use]) -> Readiness:
    """Judge the pods of some uses. This reads only the events of one object, and does without them if it must."""
    pods = [pod for use in uses for pod in use.pods if pod.is_active]
    lacking = [use for use in uses if use.expects_pod and not any(pod.is_active for pod in use.pods)]
    waiting = [(pod, pod.trouble) for pod in pods if pod.trouble]
    is_complete = bool(pods) and not lacking
    is_scheduled = is_complete and all(pod.node for pod in pods)
    if is_complete and not waiting:
        return Readiness(is_ready=True, is_scheduled=is_scheduled)
    stuck = [(pod, trouble) for pod, trouble in waiting if trouble.is_stuck]
    if stuck or (waiting and not lacking):
        pod, trouble = (stuck or waiting)[0]
        name = pod.name
        if pod.node and not trouble.is_stuck:
            trouble = explain_pod(pod, await _read_warnings(api, pod.namespace, pod.uid))
    elif lacking:
        use = max(lacking, key=lambda each: bool(each.workload.failure))
        name = str(use.workload)
        trouble = explain_missing_pod(use, ())
        if not trouble.is_stuck:
            trouble = explain_missing_pod(use, await _read_warnings(api, use.workload.namespace, use.workload.uid))
    else:
        return Readiness(is_ready=False, is_scheduled=False, reason="there is no pod")
    reason = f"{name}: {trouble.message}"
    return Readiness(is_ready=False, is_scheduled=is_scheduled, is_stuck=trouble.is_stuck, reason=reason)


async def read_use(api: KubernetesClient, workload: Workload) -> Use:
    """Read the pods of a whole workload, for `readiness_of` and `placement_of`. Raises EngineError."""
    pods = []
    if workload.kind == "Pod":
        found = api.scan("Pod", namespace=workload.namespace, fields=f"metadata.name={workload.name}")
    else:
        found = api.scan("Pod", namespace=workload.namespace)  # the template's labels may be newer than the pods'
    async for item in found:
        if workload.kind == "Pod" or owner_of(item) == (workload.kind, workload.name):
            try:
                pods.append(read_pod(item))
            except ValueError as error:
                raise EngineError(f"cannot read the Pod {key_of(item)}: {error}") from None
    return Use(workload=workload, template=None if workload.kind == "Pod" else workload.template, pods=tuple(pods))


def read_warning(event: Object) -> WarningEvent | None:
    """Return the record of an Event of the type Warning, or None if it explains nothing that a status does not."""
    if event.get("reason") not in (*_BEFORE_START, *_PROBE_FAILED, *_NOT_CREATED):
        return None
    time = event.get("lastTimestamp") or event.get("eventTime") or ""
    return WarningEvent(time, event.get("involvedObject", {}).get("uid", ""), event["reason"], words_of(event))


def explain_pod(pod: Pod, warnings: Sequence[WarningEvent]) -> Trouble:
    """Say why a pod is not ready, given its events. No I/O."""
    trouble = pod.trouble or Trouble("it is ready")
    if trouble.message.startswith("CrashLoopBackOff"):  # the status does not say that a probe has ended the container
        fatal = [each for each in warnings if each.words.startswith(("Unhealthy: Liveness", "Unhealthy: Startup"))]
        return Trouble(f"{trouble.message}; {max(fatal).words}", is_stuck=True) if fatal else trouble
    if trouble.is_stuck or not pod.node:
        return trouble
    if pod.phase == "Running":  # a probe also fails during a normal start, so the pod is not stuck
        words = _last(warnings, _PROBE_FAILED)
        return Trouble(words) if words else trouble
    words = "" if pod.has_sandbox else _last(warnings, _BEFORE_START)
    return Trouble(words, is_stuck=True) if words else trouble


def explain_missing_pod(use: Use, warnings: Sequence[WarningEvent]) -> Trouble:
    """Say why a workload has no active pod, given its events. No I/O."""
    if use.workload.failure:
        return Trouble(use.workload.failure, is_stuck=True)
    if use.pods:
        pod = use.pods[-1]
        if pod.is_terminating:
            return Trouble(f"its pod {pod.name} is terminating")
        if pod.trouble and pod.trouble.is_stuck:
            return Trouble(f"{pod.name}: {pod.trouble.message}", is_stuck=True)
    # A StatefulSet and a DaemonSet have no condition for this.
    if words := _last(warnings, _NOT_CREATED):
        return Trouble(words, is_stuck=True)
    return Trouble("its pod is not created yet")


def _last(warnings: Sequence[WarningEvent], reasons: Sequence[str]) -> str:
    found = [each for each in warnings if each.reason in reasons]
    return max(found).words if found else ""


async def _read_warnings(api: KubernetesClient, namespace: str, uid: str) -> list[WarningEvent]:
    with suppress(EngineError):
        found = api.scan("Event", namespace=namespace, fields=f"involvedObject.uid={uid},type=Warning")
        return [warning async for each in found if (warning := read_warning(each))]
    return []
