"""A Kubernetes client for commands, which must not end because the API server is slow or restarts."""

from __future__ import annotations

import time
from asyncio import sleep
from collections.abc import Awaitable, Callable
from functools import partial

from kairos_core.errors import ApiServerUnavailableError
from kairos_core.kubernetes.api_requests import SlowAnswerError
from kairos_core.kubernetes.objects import JSON, Object
from kairos_sdk.kubernetes.client import KubernetesClient

RETRY_TIME = 60.0
"""Seconds for which the API server may be unavailable, as while it restarts, or while another master takes over."""

PAUSE = 1.0
"""Seconds between two attempts."""


class RetryingClient(KubernetesClient):
    """Repeats each request that only reads, for up to RETRY_TIME. A write has one attempt."""

    async def _request(self, method: str, path: str, body: Object | None = None, accept: str = JSON) -> Object | None:
        request = partial(super()._request, method, path, body, accept)
        return await retry_request(request, is_page="limit=" in path) if method == "GET" else await request()


async def retry_request[T](request: Callable[[], Awaitable[T]], *, is_page: bool = False) -> T:
    """Repeat a request during a short outage of the API server. Raises EngineError.

    A page of a list that arrives too slowly is not repeated, because the client then asks for a smaller one.
    """
    deadline = time.monotonic() + RETRY_TIME
    while True:
        try:
            return await request()
        except ApiServerUnavailableError as error:
            if time.monotonic() >= deadline or (is_page and isinstance(error.__cause__, SlowAnswerError)):
                raise
        await sleep(PAUSE)
