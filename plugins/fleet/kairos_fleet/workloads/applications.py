"""Finds out on the first master whether the applications of a restored cluster answer.

An application answers if one of its pods on an online machine passes its readiness probe.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime

from kairos_core import EngineError, JobHost
from kairos_fleet.workloads.restored import RestoredWorkloads
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.pods import Pod, read_pod

logger = logging.getLogger(__name__)

POLL = 1.0
"""Seconds between two looks at the pods."""

STARTING = 60.0
"""Seconds for which the check waits for further pods that are starting, once every application has a ready one."""

NO_VOLUME = 60.0
"""Seconds after which the check ends if an application waits for a volume. The owner restores such volumes next."""

RECONNECTION = 120.0
"""Seconds after the return of the API in which kube-proxy and the ingress controller may not watch it yet. Until then,
they send requests to the pods that the restore has stopped. Nothing reports when they are back: see rollout/watches.py.
"""

MAX_NAMED = 5
"""Applications that a message names."""


@dataclass(frozen=True, slots=True)
class Survey:
    """`silent` has the reason for each application that does not answer. `starting` are the pods that soon may."""

    silent: dict[str, str] = field(default_factory=dict)
    starting: list[str] = field(default_factory=list)
    lacks_volume: bool = False  # for one of the silent applications


def survey(applications: Collection[str], pods: Sequence[Pod], offline: Collection[str]) -> Survey:
    """Judge the applications, each named "KIND NAMESPACE/NAME". `offline` has the names of Nodes. No I/O."""
    by_owner: dict[str, list[Pod]] = {}
    for pod in pods:
        if pod.owner and pod.is_active:
            by_owner.setdefault(f"{pod.owner[0]} {pod.namespace}/{pod.owner[1]}", []).append(pod)
    silent = {}
    for name in applications:
        own = by_owner.get(name, [])
        online = [pod for pod in own if pod.node not in offline]
        if not online:
            silent[name] = f"its pod is on {own[0].node}, which is offline" if own else "it has no pod"
        elif all(pod.trouble for pod in online):
            silent[name] = max(pod.trouble for pod in online if pod.trouble).message
    placed = (pod for own in by_owner.values() for pod in own if pod.node and pod.node not in offline)
    starting = [f"{pod.namespace}/{pod.name}" for pod in placed if pod.trouble and not pod.trouble.is_stuck]
    stateful = (pod for name in silent for pod in by_owner.get(name, ()) if pod.template.claims)
    return Survey(silent, starting, lacks_volume=any(pod.node in offline or not pod.has_sandbox for pod in stateful))


async def mark_missing_pods(host: JobHost) -> None:
    """Mark the backup's pods that do not run as not ready, until their kubelets report. Raises EngineError.

    They have the status of the backup, so Services would send them requests, and they would seem to answer.
    """
    restored = await _restored(host)
    missing = set(restored.missing_pods if restored else ())
    if not missing:
        return
    api = _client(host)
    now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
    not_ready = {"status": "False", "message": "it is starting after a restore", "lastTransitionTime": now}
    async for pod in api.scan("Pod"):
        metadata = pod["metadata"]
        is_static = "kubernetes.io/config.mirror" in (metadata.get("annotations") or ())
        if metadata["uid"] in missing and not is_static:
            conditions = pod.get("status", {}).get("conditions") or ()
            marked = [each | not_ready if each["type"] == "Ready" else each for each in conditions]
            try:
                await api.patch_status("Pod", metadata["namespace"], metadata["name"], {"conditions": marked})
            except EngineError as error:  # an admission webhook may be among these pods
                logger.warning("cannot mark the pod %s as not ready: %s", metadata["name"], error)


async def wait_for_applications(host: JobHost, timeout: float, report: Callable[[str], None]) -> str:
    """Return "" when the applications answer that were ready in the backup. Raises OperationError if they do not.

    If one lacks its volume, return the names of those that do not answer instead. The others may depend on that one.
    """
    restored = await _restored(host)
    deadline = time.monotonic() + timeout
    last_silent = last_complete = time.monotonic()
    reconnected = time.monotonic() + (RECONNECTION if restored and restored.missing_pods else 0)
    while True:
        try:
            found = await _survey(host, restored.applications if restored else ())
        except EngineError as error:
            found = Survey({"the API server": str(error)})
        now = time.monotonic()
        if found.silent:
            last_silent = now
        if not found.lacks_volume:
            last_complete = now
        if not found.silent and (not found.starting or now >= min(deadline, last_silent + STARTING)):
            if (seconds := min(deadline, reconnected) - now) > 0:
                report("waiting until all nodes send requests to the restarted pods")
                await asyncio.sleep(seconds)
            return ""
        reasons = _some([f"{name} ({reason[:120]})" for name, reason in sorted(found.silent.items())])
        if found.lacks_volume and now >= last_complete + NO_VOLUME:
            return reasons
        if found.silent and now >= deadline:
            raise OperationError(f"{reasons}. Kubernetes keeps trying. See: kairos status")
        report(f"waiting for {_some(sorted(found.silent or found.starting))}")
        await asyncio.sleep(POLL)


async def _survey(host: JobHost, applications: Collection[str]) -> Survey:
    api = _client(host)
    offline = {each.node.lower() for each in host.cluster_members() if each.node and not host.is_online(each.peer)}
    pods = []
    async for item in api.scan("Pod"):
        with suppress(ValueError):  # it is over a limit
            pods.append(read_pod(item))
    found = survey(applications, pods, offline)
    unwanted = {name for name in found.silent if not await _wants_pods(api, name)}
    return survey(set(applications) - unwanted, pods, offline) if unwanted else found


async def _wants_pods(api: KubernetesClient, application: str) -> bool:
    """An application may have been deleted or scaled down since the restore, or have run only on a lost machine."""
    kind, _, key = application.partition(" ")
    found = await api.get(f"apps/v1/{kind}", *key.split("/", 1))
    if found is None or "deletionTimestamp" in found["metadata"]:
        return False
    if kind == "DaemonSet":
        return bool(found.get("status", {}).get("desiredNumberScheduled", 1))
    return bool(found["spec"].get("replicas", 1))


async def _restored(host: JobHost) -> RestoredWorkloads | None:
    origin = host.cluster.origin if host.cluster else ""
    return await asyncio.to_thread(RestoredWorkloads.load, host.state_directory, origin)


def _client(host: JobHost) -> KubernetesClient:
    if host.kubeconfig is None:
        raise EngineError("Kubernetes is not ready on this master")
    return KubernetesClient(host.kubeconfig.get_secret_value(), "kairos-fleet")


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
    return ", ".join(names[:MAX_NAMED]) + more
