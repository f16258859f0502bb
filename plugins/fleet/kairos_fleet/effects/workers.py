"""Restarts a worker's Kubernetes after the masters have changed a setting that it reads from them only at its start."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kairos_app.install.trial import Trial
from kairos_core import EngineState, JobHost, KairosError, Role
from kairos_core.interfaces.job import Activity
from kairos_fleet.definition.keeper import TOPIC
from kairos_fleet.definition.record import SETTINGS
from kairos_fleet.files import write_file
from kairos_fleet.rollout.driver import Rollouts
from kairos_fleet.rollout.health import has_pod_network, wait_until_ready
from kairos_fleet.rollout.order import Mode
from kairos_fleet.rollout.state import Step
from kairos_fleet.rollout.view import halt_reason
from kairos_sdk.errors import disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.text import clean

logger = logging.getLogger(__name__)

RETRY = 60.0
"""Seconds until a restart that has failed is tried again."""

_MESSAGE = "restarting with the masters' new settings"


class WorkerRestart:
    """Compares the masters' digest of those settings with the one at this worker's last restart."""

    def __init__(self, host: JobHost, directory: Path, rollouts: Rollouts) -> None:
        self._host = host
        self._rollouts = rollouts
        self._file = directory / "masters-digest"
        self._lock = asyncio.Lock()
        self._followed = ""
        with suppress(OSError, ValueError):
            self._followed = self._file.read_text()

    def activities(self) -> Sequence[Activity]:
        """Return this machine's restart while it is due or in progress, unless a rollout shows it."""
        is_due = self._followed and self._agreed() not in ("", self._followed)
        if not is_due or self._host.engine_state is EngineState.STOPPED or self._awaits_turn():
            return ()
        me = self._host.me.peer
        title = f"Restart of Kubernetes on {self._rollouts.view().name(me)}"
        return [Activity(kind="restart", title=title, machines=(me,), message=_MESSAGE)]

    async def run(self) -> None:
        """Follow the masters until cancelled. A rollout that includes this machine does that in its turn instead."""
        async for _ in self._host.changes():
            if self._host.engine_state is not EngineState.READY or self._agreed() in ("", self._followed):
                continue
            if not (self._followed and self._awaits_turn()):
                try:
                    await self._follow()
                except KairosError as error:
                    logger.warning("cannot restart Kubernetes with the masters' new settings: %s", error)
                    await asyncio.sleep(RETRY)

    async def follow_in_turn(self) -> None:
        """Wait until the masters have reported their settings, and restart if needed. Raises KairosError."""
        host = self._host

        def have_reported() -> bool:
            entries = host.cluster_entries(TOPIC)
            return all("shared" in entries.get(peer, {}) for peer in host.online_masters())

        if host.me.role is Role.WORKER:
            await host.wait_until(have_reported)
            await self._follow()

    async def _follow(self) -> None:
        async with self._lock:
            digest = self._agreed()
            if digest in ("", self._followed):
                return
            service = await self._host.engine.service() if self._host.engine else None
            if self._followed and service:  # without a record, it has started after the masters
                logger.info("the masters have new settings, which Kubernetes reads only when it starts")
                needs_pod_network = await has_pod_network(self._host)
                async with self._host.engine_maintenance(_MESSAGE):
                    await service.stop()
                await wait_until_ready(self._host, needs_pod_network=needs_pod_network)
            self._followed = digest
            with disk_errors(f"write {self._file}"):
                await finish_in_thread(write_file, self._file, digest.encode())

    def _agreed(self) -> str:
        """Return the digest that all online masters report, or "". It is always empty on a master."""
        if self._host.me.role is not Role.WORKER:
            return ""
        entries = self._host.cluster_entries(TOPIC)
        digests = {clean(entries.get(peer, {}).get("for_workers")) for peer in self._host.online_masters()}
        return digests.pop() if len(digests) == 1 else ""

    def _awaits_turn(self) -> bool:
        view = self._rollouts.view()
        order = view.orders.get(SETTINGS)
        if order is None or not order.is_planned(view.me) or order.mode is Mode.ABORTED or halt_reason(view, order):
            return Trial(self._host.state_directory).is_open
        return view.step(view.me, order) is not Step.DONE
