"""Carries out the planned writes, one at a time. A write that fails is tried again later, and delays no other."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from kairos_apps.changes import Action, Change, Target
from kairos_apps.ingresses import read_ingress
from kairos_core import ApiServerUnavailableError, EngineError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.ownership import Reverts
from kairos_sdk.text import clean

if TYPE_CHECKING:
    from kairos_apps.issuer import Issuer

FIRST_RETRY = 2.0
"""Seconds until a failed write is tried again. The pause doubles with each failure."""

LAST_RETRY = 120.0
"""The longest pause, in seconds. A quota or a policy may refuse a write for months."""

APPLY_AGAIN = 600.0
"""Seconds after which the next plan checks an object that is not watched. Someone may have deleted it."""

logger = logging.getLogger(__name__)


class _Failure(NamedTuple):
    change: Change
    reason: str
    pause: float
    retry_at: float


class Writer:
    """Works on the newest plan. `changed` is called when `failures` have changed."""

    def __init__(self, connect: Callable[[], KubernetesClient], changed: Callable[[], None]) -> None:
        self._connect = connect
        self._changed = changed
        self._issuer: Issuer | None = None
        self._queue: deque[Change] = deque()
        self._failures: dict[Target, _Failure] = {}
        self._applied: dict[Target, float] = {}
        self._reverts = Reverts()
        self._has_plan = asyncio.Event()

    @property
    def failures(self) -> dict[Target, str]:
        """Why the API server has refused each write that is still wanted."""
        return {target: each.reason for target, each in self._failures.items() if each.reason}

    def want(self, changes: Sequence[Change], issuer: Issuer | None) -> None:
        """Replace the writes that are not done yet."""
        self._issuer = issuer
        self._failures = {each.target: self._failures[each.target] for each in changes if self._has_failed(each)}
        recent = {target for target, at in self._applied.items() if time.monotonic() - at < APPLY_AGAIN}
        skipped = recent.union(self._failures)
        self._queue = deque(each for each in changes if each.target not in skipped)
        self._has_plan.set()

    def stop(self) -> None:
        """Write nothing until the next plan. Meanwhile, a restore may replace all objects."""
        self._applied.clear()
        self.want((), None)

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            self._has_plan.clear()
            while self._queue:
                await self._try(self._queue.popleft())
            retry_at = min((each.retry_at for each in self._failures.values()), default=None)
            with suppress(TimeoutError):
                async with asyncio.timeout(None if retry_at is None else retry_at - time.monotonic()):
                    await self._has_plan.wait()
            now = time.monotonic()
            self._queue.extend(each.change for each in self._failures.values() if each.retry_at <= now)

    def _has_failed(self, change: Change) -> bool:
        return change.target in self._failures and self._failures[change.target].change == change

    async def _try(self, change: Change) -> None:
        try:
            await self._write(self._connect(), change)
        except EngineError as error:
            logger.debug("cannot write the %s: %s", change.target, error)
            before = self._failures.get(change.target)
            pause = min(2 * before.pause, LAST_RETRY) if before else FIRST_RETRY
            # One failure is often a conflict with another writer, and an API server that is down is reported elsewhere.
            reason = clean(str(error), 400) if before and not isinstance(error, ApiServerUnavailableError) else ""
            self._failures[change.target] = _Failure(change, reason, pause, time.monotonic() + pause)
            if before and reason != before.reason:
                self._changed()
        else:
            if self._failures.pop(change.target, None):
                self._changed()

    async def _write(self, api: KubernetesClient, change: Change) -> None:
        target = change.target
        match change.action:
            case Action.APPLY:
                await _apply(api, change, self._reverts)
            case Action.APPLY_ONCE:
                await _apply(api, change, self._reverts)
                self._applied[target] = time.monotonic()
            case Action.DELETE:
                await api.delete(*target)
            case Action.ISSUE if self._issuer is not None:
                await self._issuer.fill(api, target, change.body["hosts"], self._reverts)
            case Action.CREATE_KEY:
                from kairos_apps.issuer import create_key  # noqa: PLC0415 - the X.509 library is large

                await create_key(api, target)
            case Action.REMOVE_TLS:
                present = await api.get(*target)
                if present and read_ingress(present).has_added_tls:
                    await api.amend(present, {"spec": {"tls": None}})


async def _apply(api: KubernetesClient, change: Change, reverts: Reverts) -> None:
    target = change.target
    version, _, kind = target.kind.rpartition("/")
    metadata = {**change.body.get("metadata", {}), "name": target.name}
    if target.namespace:
        metadata["namespace"] = target.namespace
    wanted = {**change.body, "apiVersion": version or "v1", "kind": kind, "metadata": metadata}
    if not await reverts.apply(api, wanted):
        raise EngineError(f"the {target} exists, and is not managed by Kairos")
