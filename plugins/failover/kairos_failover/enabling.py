"""Says whether failover is on. Without the setting, it is on in a cluster that was created with this plugin.

The cluster itself records that, not the configuration file: an agent without this plugin refuses `p2p.failover`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime

from kairos_core import EngineError, JobHost
from kairos_failover.settings import FailoverSettings
from kairos_sdk.kubernetes.cache import Query, cache_of
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.tables import Table

OWNER = "kairos-failover"
"""The name under which the plugin writes to Kubernetes."""

NAMESPACE = "kube-system"

ON_BY_DEFAULT = "kairos-failover-on-by-default"
"""The empty ConfigMap of a cluster that has had this plugin from its start."""

RETRY = 3.0
"""Seconds until a failed attempt to create that ConfigMap is repeated."""

CLOCK_ERROR = 5.0
"""Seconds by which the masters' clocks may differ. Kubernetes also rounds its times down to seconds."""

_MARK = Query("ConfigMap", bool, namespace=NAMESPACE, fields=f"metadata.name={ON_BY_DEFAULT}")


def connect(host: JobHost) -> KubernetesClient:
    """Return a client of this master's API server. Raises EngineError."""
    if (kubeconfig := host.kubeconfig) is None:
        raise EngineError("Kubernetes is not ready on this master")
    return KubernetesClient(kubeconfig.get_secret_value(), OWNER)


def is_cluster_new(age: float, uptime: float) -> bool:
    """Return True if a cluster of this age was created while the agent ran. Both are in seconds.

    This compares durations, not dates, because a machine without a battery starts with a date long past.
    """
    return -CLOCK_ERROR <= age <= uptime + 1


class Switch:
    """Follows whether failover is on. The `listeners` are called when `is_on` may have changed."""

    def __init__(self, host: JobHost, settings: FailoverSettings, started: float) -> None:
        self.listeners: list[Callable[[], None]] = []
        self._host = host
        self._setting = settings.enable
        self._started = started
        self._marks: Table[bool] | None = None

    @property
    def is_on(self) -> bool | None:
        """True or False, or None until this master has found out."""
        if self._setting is not None:
            return self._setting
        if self._marks is None or not self._marks.is_synced:
            return None
        return bool(self._marks.objects)

    async def run(self) -> None:
        """Work until cancelled."""
        await self._mark_if_new()
        if self._setting is None:
            async with cache_of(self._host).follow(_MARK, self._notify) as self._marks:
                self._notify()
                await asyncio.Event().wait()

    def _notify(self, _: object = None) -> None:
        for listener in tuple(self.listeners):
            listener()

    async def _mark_if_new(self) -> None:
        while True:
            with suppress(EngineError):
                api = connect(self._host)
                if namespace := await api.get("Namespace", "", NAMESPACE):
                    created = namespace["metadata"].get("creationTimestamp")
                    if created and is_cluster_new(_age(created), time.monotonic() - self._started):
                        metadata = {"namespace": NAMESPACE, "name": ON_BY_DEFAULT}
                        await api.apply({"kind": "ConfigMap", "metadata": metadata})
                    return
            await asyncio.sleep(RETRY)


def _age(created: str) -> float:
    return time.time() - datetime.fromisoformat(created).timestamp()
