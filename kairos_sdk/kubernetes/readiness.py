"""Says whether workloads are ready, and if not, why, in Kubernetes' own words."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from kairos_core import EngineError
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.pods import Pod, Trouble, owner_of, read_pod, words_of
from kairos_sdk.kubernetes.tables import key_of
from kairos_sdk.kubernetes.workloads import Use, Workload

__all__ = ["Readiness", "read_use", "readiness_of"]

_BEFORE_START = ("FailedMount", "FailedAttachVolume", "FailedMapVolume", "FailedCreatePodSandBox")
"""The events that say why a pod stays in ContainerCreating, which its status does not."""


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
        trouble = await _explain_pod(api, pod, trouble)
    elif lacking:
        use = max(lacking, key=lambda each: bool(each.workload.failure))
        name = str(use.workload)
        trouble = await _explain_missing_pod(api, use)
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


async def _explain_pod(api: KubernetesClient, pod: Pod, trouble: Trouble) -> Trouble:
    if trouble.is_stuck or not pod.node:
        return trouble
    if pod.phase == "Running":  # a probe also fails during a normal start, so the pod is not stuck
        event = await _last_warning(api, pod.namespace, pod.uid, ("Unhealthy",))
        return Trouble(words_of(event)) if event else trouble
    event = None if pod.has_sandbox else await _last_warning(api, pod.namespace, pod.uid, _BEFORE_START)
    return Trouble(words_of(event), is_stuck=True) if event else trouble


async def _explain_missing_pod(api: KubernetesClient, use: Use) -> Trouble:
    workload = use.workload
    if workload.failure:
        return Trouble(workload.failure, is_stuck=True)
    if use.pods:
        pod = use.pods[-1]
        if pod.is_terminating:
            return Trouble(f"its pod {pod.name} is terminating")
        if pod.trouble and pod.trouble.is_stuck:
            return Trouble(f"{pod.name}: {pod.trouble.message}", is_stuck=True)
    # A StatefulSet and a DaemonSet have no condition for this.
    if event := await _last_warning(api, workload.namespace, workload.uid, ("FailedCreate",)):
        return Trouble(words_of(event), is_stuck=True)
    return Trouble("its pod is not created yet")


async def _last_warning(api: KubernetesClient, namespace: str, uid: str, reasons: Sequence[str]) -> Object | None:
    events = []
    with suppress(EngineError):
        found = api.scan("Event", namespace=namespace, fields=f"involvedObject.uid={uid},type=Warning")
        events = [each async for each in found if each.get("reason") in reasons]
    return max(events, key=lambda each: each.get("lastTimestamp") or each.get("eventTime") or "", default=None)
