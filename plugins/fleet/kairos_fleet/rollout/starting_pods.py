"""Lets a rollout wait while Kubernetes is still replacing the pods of replicated applications and of add-ons.

A drain leaves replacements that are not ready yet, and a master's new version upgrades the add-ons. The next turn
could then stop the remaining pod. Or it restarts kube-proxy, which meanwhile keeps sending requests to old pods.
"""

import asyncio
import logging
import time
from collections.abc import AsyncIterator
from contextlib import suppress

from kairos_core import EngineError, JobHost
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.pods import Pod, read_pod
from kairos_sdk.kubernetes.purposes import SYSTEM, purpose_of
from kairos_sdk.kubernetes.tables import key_of

START_TIME = 120.0
"""Seconds for which a new pod counts as starting, and the longest wait. A broken pod must not stop a rollout."""

POLL = 1.0
"""Seconds between two looks."""

HELM_JOB = "helmcharts.helm.cattle.io/chart"
"""The label of the pods in which k3s runs Helm."""

logger = logging.getLogger(__name__)


async def wait_for_starting_pods(host: JobHost) -> None:
    """On a ready master, wait until no such pod is starting, or for `START_TIME`."""
    logged = ""
    with suppress(TimeoutError):
        async with asyncio.timeout(START_TIME):
            # It takes two looks, because nothing is starting for a moment between two steps of a rolling update.
            while (busy := await _find_busy(host)) or logged:
                if busy and busy != logged:
                    logger.info("the rollout waits for %s", busy)
                logged = busy
                await asyncio.sleep(POLL)


async def _find_busy(host: JobHost) -> str:
    """Return something that is worth waiting for, or ""."""
    if host.kubeconfig is None:
        return ""
    try:
        api = KubernetesClient(host.kubeconfig.get_secret_value(), "kairos")
        if jobs := [pod async for pod in _new_pods(api, SYSTEM, HELM_JOB)]:
            return f"the pod {SYSTEM}/{jobs[0].name}"
        for kind in ("Deployment", "StatefulSet"):
            async for workload in api.scan(f"apps/v1/{kind}"):
                if _must_stay_up(workload) and await _is_changing(api, workload):
                    return f"the {kind} {key_of(workload)}"
    except EngineError as error:  # the rollout's own checks decide whether it can go on without the API server
        logger.info("cannot look for starting pods: %s", error)
    return ""


def _must_stay_up(workload: Object) -> bool:
    spec = workload["spec"]
    labels = spec["template"].get("metadata", {}).get("labels") or {}
    return spec.get("replicas", 1) > 1 or purpose_of(workload["metadata"]["namespace"], labels) is not None


async def _is_changing(api: KubernetesClient, workload: Object) -> bool:
    status = workload.get("status") or {}
    if status.get("observedGeneration", 0) < workload["metadata"].get("generation", 0):
        return True
    if status.get("readyReplicas", 0) == status.get("replicas", 0):
        return False
    labels = workload["spec"]["selector"].get("matchLabels") or {}
    selector = ",".join(f"{key}={value}" for key, value in labels.items())
    pods = [pod async for pod in _new_pods(api, workload["metadata"]["namespace"], selector)]
    return any(pod.trouble for pod in pods)


async def _new_pods(api: KubernetesClient, namespace: str, selector: str) -> AsyncIterator[Pod]:
    """Yield the pods that were created lately, and have neither ended nor met an error."""
    async for item in api.scan("Pod", selector, namespace=namespace):
        try:
            pod = read_pod(item)
        except ValueError:  # it is over a limit, which must not hide the other pods
            continue
        is_stuck = pod.trouble is not None and pod.trouble.is_stuck
        if pod.is_active and not is_stuck and time.time() - pod.unix_created < START_TIME:
            yield pod
