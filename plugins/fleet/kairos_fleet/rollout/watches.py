"""Delays a drain until the nodes watch the API again, after it has paused for a master's turn.

kube-proxy and the ingress controller retry a failed watch at intervals that double, up to a minute. The first watch
that reaches the restarted API server is refused as too old, which costs one more interval. Until then, they keep
sending requests to the pods that a drain stops. Nothing reports when they are back.

Source: k8s.io/client-go, tools/cache/reflector.go.
"""

import asyncio
import logging
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from kairos_core import EngineError, EngineState, JobHost
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.purposes import SYSTEM, Purpose

LONGEST_DELAY = 120.0
"""Seconds of two intervals at their longest."""

FACTOR = 4
"""Two intervals take up to this multiple of a master's change, of which the pause of the API is about two thirds."""

logger = logging.getLogger(__name__)


class Watches:
    """Knows when this master has last paused the API. With three masters, the clients move to the others at once."""

    def __init__(self, host: JobHost) -> None:
        self._host = host
        self._back_at = -math.inf

    @contextmanager
    def interrupted(self) -> Iterator[None]:
        """Surround a change of this machine."""
        # After a reboot, the change goes on in a new agent, which does not know when the pause has begun.
        began = time.monotonic() if self._host.engine_state is EngineState.READY else -math.inf
        try:
            yield
        finally:
            now = time.monotonic()
            self._back_at = now + min(FACTOR * (now - began), LONGEST_DELAY)

    async def wait_until_back(self) -> None:
        """Wait until no client can still be waiting to retry."""
        cluster = self._host.cluster
        seconds = self._back_at - time.monotonic()
        if seconds > 0 and cluster and len(cluster.masters) < 3 and await self._has_services():
            logger.info("the rollout waits %.0f s, until all nodes watch the API again", seconds)
            await asyncio.sleep(seconds)

    async def _has_services(self) -> bool:
        """Return True if DNS has a pod. Without one, no Service is in use."""
        if self._host.kubeconfig is None:
            return False
        with suppress(EngineError):
            api = KubernetesClient(self._host.kubeconfig.get_secret_value(), "kairos")
            return bool(await api.list("Pod", f"{Purpose.DNS.label}=kube-dns", namespace=SYSTEM, only_metadata=True))
        return True
