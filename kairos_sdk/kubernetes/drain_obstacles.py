"""Finds the disruption budgets and grace periods that block or delay a drain. No I/O.

Source: k8s.io/kubectl, pkg/drain/filters.go; pkg/registry/core/pod/storage/eviction.go in Kubernetes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from math import ceil

from kairos_core.kubernetes.objects import Object
from kairos_sdk.kubernetes.scheduling import matches_labels
from kairos_sdk.kubernetes.tables import key_of

LONG_GRACE_PERIOD = 120
"""Seconds above which a plan names a pod's grace period."""

CLEANUP_TIME = 60
"""Seconds after a pod's grace period in which the kubelet kills its containers and unmounts its volumes."""

MAX_OBSTACLES = 20
"""Obstacles that a plan names, so that it stays short. The others are only counted."""

MAX_LINES = MAX_OBSTACLES + 3
"""Lines of a description: the obstacles, a heading, the number of further ones, and the advice."""

IGNORING_BUDGETS = "Disruption budgets are ignored, so their applications can be unavailable."
UNKNOWN_BUDGETS = "A disruption budget can block a drain. Check for them: kubectl get pdb -A"


def is_drained(pod: Object) -> bool:
    """Return True if a drain stops this pod. It leaves the pods of DaemonSets, and static pods."""
    metadata = pod["metadata"]
    controllers = [each["kind"] for each in metadata.get("ownerReferences", ()) if each.get("controller")]
    if "DaemonSet" in controllers or "kubernetes.io/config.mirror" in metadata.get("annotations", {}):
        return False
    return pod.get("status", {}).get("phase") not in ("Succeeded", "Failed")


def grace_period(pod: Object) -> int:
    """Return the seconds that a pod may take to stop."""
    return int(pod["spec"].get("terminationGracePeriodSeconds", 30))


def is_stopping(pod: Object, unix_now: float) -> bool:
    """Return True if a pod is deleted, and still has time to stop. `deletionTimestamp` is the end of that time."""
    end = pod["metadata"].get("deletionTimestamp")
    return end is not None and unix_now < datetime.fromisoformat(end).timestamp() + CLEANUP_TIME


def budgets_of(pod: Object, budgets: Sequence[Object]) -> list[Object]:
    """Return the disruption budgets that the eviction of a pod must respect."""
    metadata = pod["metadata"]
    if "deletionTimestamp" in metadata or pod.get("status", {}).get("phase") == "Pending":
        return []
    in_namespace = (each for each in budgets if each["metadata"]["namespace"] == metadata["namespace"])
    return [each for each in in_namespace if matches_labels(each["spec"].get("selector"), metadata.get("labels", {}))]


def describe_obstacles(pods: Sequence[Object], budgets: Sequence[Object]) -> list[str]:
    """Return the lines of a plan that drains the nodes of these pods. There are none if nothing is in the way."""
    drained = list(filter(is_drained, pods))
    blocked = sorted(_blocked(drained, budgets))
    obstacles = blocked + sorted(_slow(drained))
    if not obstacles:
        return []
    lines = ["These pods can block or delay a drain:", *(f"  {each}" for each in obstacles[:MAX_OBSTACLES])]
    if len(obstacles) > MAX_OBSTACLES:
        lines.append(f"  and {len(obstacles) - MAX_OBSTACLES} more")
    if blocked:
        lines.append("Unless such a budget changes, the drain needs --ignore-budgets.")
    return lines


def _blocked(pods: Sequence[Object], budgets: Sequence[Object]) -> Iterator[str]:
    for pod in pods:
        own = budgets_of(pod, budgets)
        names = ", ".join(each["metadata"]["name"] for each in own)
        if len(own) > 1:
            yield f"{_label(pod)} cannot be evicted, because it has several disruption budgets: {names}"
        elif own and not _allows_eviction(own[0], pod):
            yield f"{_label(pod)} has the disruption budget {names}, which allows no eviction now"


def _allows_eviction(budget: Object, pod: Object) -> bool:
    status = budget.get("status", {})
    if status.get("disruptionsAllowed", 0) > 0:
        return True
    conditions = pod.get("status", {}).get("conditions", ())
    if any(each["type"] == "Ready" and each["status"] == "True" for each in conditions):
        return False
    if budget["spec"].get("unhealthyPodEvictionPolicy") == "AlwaysAllow":
        return True
    return bool(status.get("currentHealthy", 0) >= status.get("desiredHealthy", 0) > 0)


def _slow(pods: Sequence[Object]) -> Iterator[str]:
    for pod in pods:
        if grace_period(pod) > LONG_GRACE_PERIOD:
            yield f"{_label(pod)} may take {ceil(grace_period(pod) / 60)} min to stop"


def _label(pod: Object) -> str:
    return f"{pod['spec']['nodeName']}: {key_of(pod)}"
