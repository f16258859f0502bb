"""Lets code that polls the API server read from a watch instead, for as long as that watch works."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import cast

from kairos_core.kubernetes.connections import current_pool
from kairos_core.kubernetes.credentials import Credentials, parse_kubeconfig
from kairos_sdk.kubernetes.client import Follower, KubernetesClient, Object, Scope
from kairos_sdk.kubernetes.tables import Table

__all__ = ["Scope", "mirrored"]

PROBE_AFTER = 8
"""Seconds of silence after which the kernel checks a watch's connection. It finds a dead one 3 s later, so the watch is
no staler than a poll every 11 s. Each check costs two packets."""

UNUSED = 60.0
"""Seconds without a reader after which a watch ends, for example because the credentials were renewed."""


def mirrored[T](
    access: str | Credentials,
    scope: Scope,
    keep: Callable[[Object], T | None],
    *,
    probe_after: int = PROBE_AFTER,
    renew_after: int = 0,
) -> Mapping[str, T] | None:
    """Return what `keep` returns for each object, by "NAMESPACE/NAME" or "NAME"; with None, ask the server instead.

    The first call starts a watch, which later calls with equal arguments share. The result is None until the objects
    are listed, after any failure, and outside of an agent. A paused server is not noticed: its watches are just silent.
    With `renew_after`, a watch that has been silent for 5 s longer than that counts as failed.
    `access` is a kubeconfig or credentials. Raises ValueError if the kubeconfig is damaged.
    """
    pool = current_pool()
    if pool is None:
        return None
    credentials = parse_kubeconfig(access) if isinstance(access, str) else access
    key = (credentials, scope, keep)
    for ended in [other for other, each in pool.watches.items() if each.task.done()]:
        del pool.watches[ended]
    if key not in pool.watches:
        pool.watches[key] = _Mirror(credentials, scope, keep, probe_after, renew_after)
    return cast("_Mirror[T]", pool.watches[key]).read()


class _Mirror[T]:
    """A watch that ends by itself when nobody reads it."""

    def __init__(
        self,
        credentials: Credentials,
        scope: Scope,
        keep: Callable[[Object], T | None],
        probe_after: int,
        renew_after: int,
    ) -> None:
        client = KubernetesClient(credentials, "kairos")
        self._table = Table(scope.kind, keep)
        self.address = credentials.address
        self.task = asyncio.create_task(Follower(scope, [self._table], probe_after, renew_after).run(lambda: client))
        self._expiry = asyncio.get_running_loop().call_later(UNUSED, self.task.cancel)

    def read(self) -> Mapping[str, T] | None:
        if self.task.cancelling():
            return None
        self._expiry.cancel()
        self._expiry = asyncio.get_running_loop().call_later(UNUSED, self.task.cancel)
        if self._table.error or self._table.problems:
            return None
        return dict(self._table.objects)
