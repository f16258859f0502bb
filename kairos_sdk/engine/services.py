"""Detects that kube-proxy no longer receives Service updates, for example because its connection is dead.

Neither kube-proxy's health check nor the node's conditions show this. Its metrics do: they hold the time at which it
last received a change. So each check bookmarks the API server's resource version together with this machine's time. A
Service that appears after a bookmark was created after that time, and kube-proxy must have received something since.
Only this machine's clock is involved, and only changes are fetched, however many Services there are.

Source: kubernetes.io, reference/using-api/api-concepts (watches); kubernetes/pkg/proxy (`Proxier.Sync`).
"""

from __future__ import annotations

import contextlib
import json
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import urlencode

from kairos_core.kubernetes.credentials import Credentials
from kairos_sdk.engine.health import ask_local, ask_server

INTERVAL = 20.0
"""Seconds between two checks, of two small requests each; also the time that kube-proxy has to receive a Service.
Lowering it reports a stale kube-proxy sooner, and costs the masters of a large cluster more requests."""

RECHECK = 5.0
"""Seconds between two checks while kube-proxy is stale."""

METRICS_PORT = 10249

_PROXIED = "!service.kubernetes.io/service-proxy-name,!service.kubernetes.io/headless"  # kube-proxy's own selector
_QUEUED = re.compile(r"^kubeproxy_sync_proxy_rules_last_queued_timestamp_seconds(?:\{.*\})? (\S+)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class _Bookmark:
    """A Kubernetes resource version, with this machine's clock readings from just before the version was fetched."""

    version: str
    now: float
    unix_now: float


class ServiceCheck:
    """Checks that kube-proxy receives new Services. Only Services created after the first check are tracked."""

    def __init__(self, clock: Callable[[], float], unix_clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self._unix_clock = unix_clock
        self._bookmark: _Bookmark | None = None
        self._pending: dict[str, _Bookmark] = {}  # new Services by uid, each with the last bookmark before it
        self._is_stale = False
        self._next = float("-inf")

    async def is_stale(self, credentials: Credentials) -> bool:
        """Return True if kube-proxy has missed a Service; False if that is unknown, as without a kube-proxy."""
        if self._clock() >= self._next:
            with contextlib.suppress(OSError):  # the caller reports an unreachable API server
                await self._check(credentials)
            self._next = self._clock() + (RECHECK if self._is_stale else INTERVAL)
        return self._is_stale

    async def _check(self, credentials: Credentials) -> None:
        overdue = set(self._pending)
        try:
            await self._follow(credentials)
        except (ValueError, LookupError, TypeError):  # refused or expired, so a deletion may have been missed
            self._bookmark = None
            self._pending = {}
        if overdue & self._pending.keys():
            queued = await last_queued()
            self._pending = {uid: at for uid, at in self._pending.items() if queued and queued < self._unix_time(at)}
        self._is_stale = bool(overdue & self._pending.keys())

    async def _follow(self, credentials: Credentials) -> None:
        """Fetch the current resource version, and record the Services created or deleted since the previous one."""
        now = self._clock()
        unix_now = self._unix_clock()
        _, text = await ask_server(credentials, "/api/v1/services?limit=1")
        before = self._bookmark
        bookmark = _Bookmark(json.loads(text)["metadata"]["resourceVersion"], now, unix_now)
        if before is not None and before.version != bookmark.version:
            query = {"watch": 1, "timeoutSeconds": 1, "resourceVersion": before.version, "labelSelector": _PROXIED}
            _, text = await ask_server(credentials, f"/api/v1/services?{urlencode(query)}", "application/json")
            for event in map(json.loads, filter(None, text.split("\n"))):
                # The event of an error has neither field.
                uid = event["object"]["metadata"]["uid"]
                spec = event["object"]["spec"]
                if event["type"] == "DELETED" or not ("ports" in spec and _has_address(spec)):
                    self._pending.pop(uid, None)
                elif event["type"] == "ADDED":
                    self._pending[uid] = before
        self._bookmark = bookmark

    def _unix_time(self, bookmark: _Bookmark) -> float:
        """Return the Unix time at which a resource version was fetched, corrected if the clock was set back since."""
        return min(bookmark.unix_now, self._unix_clock() - (self._clock() - bookmark.now))


async def last_queued() -> float:
    """Return when kube-proxy last received a change (unix seconds); 0 if it is not running or has no such metric."""
    try:
        _, text = await ask_local(METRICS_PORT, "/metrics")
        return max(map(float, _QUEUED.findall(text)), default=0.0)  # one for each IP family
    except (OSError, ValueError):
        return 0.0


def _has_address(spec: dict[str, object]) -> bool:
    """Return True if a Service has a cluster IP. Headless and ExternalName Services need no kube-proxy rules."""
    return "clusterIP" in spec and spec["clusterIP"] not in ("", "None")
