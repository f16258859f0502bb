"""Installs the settings from `kairos apply` on a machine that is about to start Kubernetes, outside of a rollout."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from kairos_app.install.trial import TrialStep
from kairos_fleet.apply.action import ApplySettings
from kairos_fleet.apply.sealing import KIND
from kairos_fleet.files import write_file
from kairos_fleet.fleet import Fleet
from kairos_fleet.rollout.order import Order
from kairos_fleet.trial_action import on_disk

_FIRST_START = "start-"


class FirstSettings(ApplySettings):
    """Installs the applied settings on a machine that is about to start Kubernetes, without waiting for a turn.

    It tries them as a rollout does, but confirms them as soon as the machine reaches its peers again.
    """

    def __init__(self, fleet: Fleet) -> None:
        super().__init__(fleet)
        self._prepared = self._prepared.with_name(f"first-{self._prepared.name}")

    async def install(self, target: Mapping[str, Any]) -> None:
        """Return when this agent runs with these settings. It may have to restart first. Raises KairosError."""
        try:
            await self._install(target)
        finally:
            with suppress(OSError):  # it may have secrets that this machine must lose in a later role
                self._prepared.unlink()

    async def _install(self, target: Mapping[str, Any]) -> None:
        trial = self._trial
        if not await on_disk(self._is_free):
            return
        content = await self.content_for(target)
        name = _FIRST_START + hashlib.sha256(repr(target).encode() + content).hexdigest()[:16]
        order = Order(kind=KIND, id=name, title="", time=0, batches=(), target=target)
        await on_disk(write_file, self._prepared, content)
        if await self._step(order) is None:
            if await on_disk(self.is_switched, order):
                await self._close()
                return
            await self._validate()
        if not await self._begin(order):
            return
        try:
            await self.apply(order)
        finally:
            cluster = self._host.cluster
            if trial.step is TrialStep.UNDONE and cluster and cluster.masters == {self._host.me.peer}:
                await self._close()  # the only master starts anyway. Any other machine must not try again

    def has_begun(self) -> bool:
        """Return True if `install` has restarted the agent, and must be called again. This call blocks."""
        return bool(self._trial.step) and self._is_free()

    def _is_free(self) -> bool:
        """Return False during a rollout's trial. That one needs Kubernetes to start, so it cannot be waited for."""
        return not self._trial.step or self._trial.notes["order"].startswith(_FIRST_START)

    async def _observe(self) -> dict[str, Any]:
        return {**await super()._observe(), "was_ready": False}

    async def _wait_until_healthy(self, before: Mapping[str, Any], *, is_back: bool = False) -> None:
        await super()._wait_until_healthy(before, is_back=True)
