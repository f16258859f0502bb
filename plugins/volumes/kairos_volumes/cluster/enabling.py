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

DISABLED = "kairos-volumes-disabled"
"""The empty ConfigMap that exists after `kairos volume disable`.

It outlasts the order, which is missing after a restore on new machines, and after the network has got an operator key.
"""

RETRY = 3.0
"""Seconds until a change of the ConfigMap that has not taken effect is repeated."""

MARK = Query("ConfigMap", bool, namespace=NAMESPACE, fields=f"metadata.name={DISABLED}")


def is_enabled(parts: SharedParts, *, has_mark: bool) -> bool:
    """Return True unless the setting or the latest order has turned scheduled backups off."""
    if not parts.settings.enable:
        return False
    ordered = orders.read(parts.host, "enable")
    return not has_mark if ordered is None else ordered is True


async def keep_mark(host: JobHost, connect: Callable[[], KubernetesClient]) -> None:
    """Create or delete the ConfigMap as the latest order says, until cancelled."""
    await host.wait_until(lambda: orders.read(host, "enable") is not None)
    has_changed = asyncio.Event()

    async def follow_orders() -> None:
        async for _ in host.changes():
            has_changed.set()

    async with cache_of(host).follow(MARK, lambda _: has_changed.set()) as marks, asyncio.TaskGroup() as tasks:
        tasks.create_task(follow_orders())
        while await has_changed.wait():
            has_changed.clear()
            ordered = orders.read(host, "enable")
            if ordered is None or (marks.is_synced and bool(marks.objects) == (ordered is not True)):
                continue
            with suppress(EngineError):
                await _set_mark(connect(), is_disabled=ordered is not True)
            await asyncio.sleep(RETRY)
            has_changed.set()


async def _set_mark(api: KubernetesClient, *, is_disabled: bool) -> None:
    if is_disabled:
        await api.apply({"kind": "ConfigMap", "metadata": {"namespace": NAMESPACE, "name": DISABLED}})
    elif mark := await api.get("ConfigMap", NAMESPACE, DISABLED):
        await api.remove({"kind": "ConfigMap", **mark})
