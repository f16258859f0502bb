"""The check that the elastic IP of the control plane leads to an API server: else no node can join through it."""

from __future__ import annotations

import time
from collections.abc import Callable

from kairos_core.kubernetes.credentials import with_server
from kairos_core.kubernetes.health import server_health

TRUSTED = 10.0
"""Seconds after an API server has answered at the elastic IP until the next check."""

GRACE = 40.0
"""Seconds that the elastic IP may lead nowhere. When its holder dies, another master takes it once kube-vip's lease of
15 seconds has ended, and neighbours need some more seconds to notice."""


class ElasticIp:
    """The elastic IP of the control plane, as this master sees it."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._answered_at = float("-inf")

    async def trouble(self, kubeconfig: str, address: str) -> str:
        """Return why no node can join through the elastic IP, else nothing; `kubeconfig` is that of this master."""
        if self._clock() < self._answered_at + TRUSTED:
            return ""
        health = await server_health(with_server(kubeconfig, address))
        if not health.trouble:
            self._answered_at = self._clock()
        elif self._clock() >= self._answered_at + GRACE:
            return f"nobody can join through the elastic IP {address}: {health.trouble}"
        return ""
