"""Says whether the scheduled backups of a cluster are on."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from kairos_core import EngineError, JobHost
from kairos_sdk.kubernetes.cache import Query, cache_of
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_volumes import orders
from kairos_volumes.shared_parts import SharedParts

NAMESPACE = "kube-system"

ON_BY_DEFAULT = "kairos-volumes-on-by-default"
"""The empty ConfigMap of a cluster that has had this plugin from its start, or whose operator has turned it on."""

RETRY = 3.0
"""Seconds until a ConfigMap that is still missing is written again."""

MARK = Query("ConfigMap", bool, namespace=NAMESPACE, fields=f"metadata.name={ON_BY_DEFAULT}")


def is_enabled(parts: SharedParts, *, is_on_by_default: bool) -> bool:
    """Return True if scheduled backups are on. An order overrides the default, and the setting `false` both."""
    setting = parts.settings.enable
    ordered = orders.read(parts.host, "enable")
    if setting is False:
        return False
    return bool(setting or is_on_by_default) if ordered is None else ordered is True


async def keep_mark(host: JobHost, connect: Callable[[], KubernetesClient]) -> None:
    """Record `kairos volume enable` in Kubernetes too, until cancelled. A restore on new machines has no orders."""
    async for _ in host.changes():
        if orders.read(host, "enable") is True:
            break
    has_changed = asyncio.Event()
    async with cache_of(host).follow(MARK, lambda _: has_changed.set()) as marks:
        while True:
            has_changed.clear()
            if marks.objects:
                await has_changed.wait()
                continue
            if marks.is_synced and orders.read(host, "enable") is True:
                with suppress(EngineError):
                    mark = {"kind": "ConfigMap", "metadata": {"namespace": NAMESPACE, "name": ON_BY_DEFAULT}}
                    await connect().apply(mark)
            await asyncio.sleep(RETRY)
