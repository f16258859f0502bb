"""Turns a feature on in a new cluster, and leaves it off in one that was only upgraded.

The cluster itself records that, not the configuration file.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from datetime import datetime

from kairos_core import EngineError, JobHost
from kairos_sdk.kubernetes.client import KubernetesClient, Object

__all__ = ["is_cluster_new", "on_by_default"]

NAMESPACE = "kube-system"

RETRY = 3.0
"""Seconds until a failed request to the API server is repeated."""

CLOCK_ERROR = 5.0
"""Seconds by which the masters' clocks may differ. Kubernetes also rounds its times down to seconds."""

CLOCK_CORRECTION = 900.0
"""Seconds after the agent's start for which its clock may not have been corrected yet."""


async def on_by_default(host: JobHost, name: str, started: float, unix_started: float | None = None) -> bool:
    """Return True if the cluster has had the plugin `name` from its start. Waits until this node is a ready master.

    In a new cluster, this records the answer as the empty ConfigMap `kube-system/kairos-NAME-on-by-default`.
    `started` and `unix_started` are the `time.monotonic()` and the `time.time()` of the plugin's start.
    """
    owner = f"kairos-{name}"
    mark = f"{owner}-on-by-default"
    while True:
        if (kubeconfig := host.kubeconfig) is not None:
            with suppress(EngineError):
                api = KubernetesClient(kubeconfig.get_secret_value(), owner)
                if namespace := await api.get("Namespace", "", NAMESPACE):
                    if _is_new(namespace, started, unix_started):
                        await api.apply({"kind": "ConfigMap", "metadata": {"namespace": NAMESPACE, "name": mark}})
                    return await api.get("ConfigMap", NAMESPACE, mark) is not None
        await asyncio.sleep(RETRY)


async def is_cluster_new(api: KubernetesClient, started: float, unix_started: float | None = None) -> bool:
    """Return True if the cluster was created after the plugin's start; see `on_by_default`. Raises EngineError."""
    namespace = await api.get("Namespace", "", NAMESPACE)
    return namespace is not None and _is_new(namespace, started, unix_started)


def _is_new(namespace: Object, started: float, unix_started: float | None) -> bool:
    if not (created := namespace["metadata"].get("creationTimestamp")):
        return False
    unix_created = datetime.fromisoformat(created).timestamp()
    uptime = time.monotonic() - started
    if unix_started is not None and 0 <= unix_created - int(unix_started) <= min(uptime, CLOCK_CORRECTION):
        return True  # even if the clock was corrected after the cluster's creation
    return is_younger_than_agent(time.time() - unix_created, uptime)


def is_younger_than_agent(age: float, uptime: float) -> bool:
    """Return True if a cluster of this age was created while the agent ran. Both are in seconds.

    This compares durations, not dates, because a machine's clock is often corrected soon after its start.
    """
    return -CLOCK_ERROR <= age <= uptime + 1
