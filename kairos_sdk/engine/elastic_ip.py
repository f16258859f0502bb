"""Checks that an API server answers at the control plane's elastic IP. Otherwise, no node can join through it."""

from __future__ import annotations

import time
from collections.abc import Callable

from kairos_core.kubernetes.credentials import with_server
from kairos_sdk.engine.health import server_health

__all__ = ["ElasticIp"]

TRUSTED = 10.0
"""Seconds between a successful check of the elastic IP and the next check."""

GRACE = 40.0
"""Seconds for which the elastic IP may be unreachable. When its holder dies, another master takes over once kube-vip's
15-second lease expires, and neighbours need a few more seconds to notice."""


class ElasticIp:
    """Checks from this master whether an API server answers at the control plane's elastic IP."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._answered_at = float("-inf")

    async def trouble(self, kubeconfig: str, address: str) -> str:
        """Return why nodes cannot join through the elastic IP, or "" if they can. `kubeconfig` is this master's."""
        if self._clock() < self._answered_at + TRUSTED:
            return ""
        health = await server_health(with_server(kubeconfig, address))
        if not health.trouble:
            self._answered_at = self._clock()
        elif self._clock() >= self._answered_at + GRACE:
            return f"no node can join through the elastic IP {address}: {health.trouble}"
        return ""
