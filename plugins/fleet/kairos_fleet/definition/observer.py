"""Observes what this machine really runs, for comparison with the cluster's definition."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol, cast

from kairos_app.install.trial import Trial
from kairos_core import ClusterObjects, EngineError, EngineState, JobHost, KairosError
from kairos_core.host.files import APPLIED_SETTINGS
from kairos_core.system.files import is_present
from kairos_fleet.definition.master_settings import MasterSettings, public
from kairos_fleet.definition.record import SETTINGS, Definition
from kairos_fleet.rollout.driver import Rollouts
from kairos_fleet.rollout.state import shorten
from kairos_sdk.host.blocking import finish_in_thread

logger = logging.getLogger(__name__)

RETRY = 5.0
"""Seconds until a master that could not read its own state tries again."""

FILE_CHECK = 20.0
"""Seconds between two comparisons of the applied settings with their file. Only a cluster that has some makes any."""


class _SettingsAction(Protocol):
    async def difference(self, target: Mapping[str, Any]) -> str: ...


class Observer:
    """Watches this machine's applied settings and, on a master, its version, shared settings and data."""

    def __init__(
        self, host: JobHost, directory: Path, rollouts: Rollouts, definition: Callable[[], Definition]
    ) -> None:
        self._host = host
        self._rollouts = rollouts
        self._definition = definition
        self.master_settings = MasterSettings(
            host.engine,
            directory / "master-settings.json",
            database=host.master_plan.datastore,
            has_database=lambda: self._has_database,
        )
        self.refused_version = ""
        """The installed version of Kubernetes, while it is the reason why this machine does not start."""
        self._master: dict[str, Any] = {}
        self._settings: dict[str, Any] = {}
        self._origin: str | None = None

    @property
    def is_current(self) -> bool:
        """True if this master has been observed since the cluster's last restore."""
        cluster = self._host.cluster
        return cluster is not None and cluster.origin == self._origin and self._host.me.peer in cluster.masters

    @property
    def _has_database(self) -> bool:
        cluster = self._host.cluster
        return cluster is not None and cluster.has_external_datastore

    def entry(self) -> dict[str, Any]:
        """Return this machine's part of its ledger entry."""
        refused = {"kubernetes": self.refused_version} if self.refused_version else {}
        return {**(self._master if self.is_current else {}), **self._settings, **refused}

    async def run(self, changed: Callable[[], None]) -> None:
        """Observe this machine until cancelled. Call `changed` after each observation."""
        if self._host.engine is not None:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._watch_master(changed))
                tasks.create_task(self._watch_settings(changed))

    async def _watch_master(self, changed: Callable[[], None]) -> None:
        """Observe a master each time it has become ready with settings that it keeps."""
        host = self._host
        seen = None
        trial = Trial(self._host.state_directory)
        async for _ in host.changes():
            while (cluster := host.cluster) and cluster.has_data and host.engine_state is EngineState.READY:
                if seen == cluster.origin or host.me.peer not in cluster.masters or trial.is_open:
                    break
                try:
                    self._master = await self._observe_master()
                    self._origin = seen = cluster.origin
                    changed()
                except KairosError as error:
                    logger.info("cannot compare this master with the cluster's definition yet: %s", error)
                    await asyncio.sleep(RETRY)
            else:
                seen = None

    async def _observe_master(self) -> dict[str, Any]:
        upgrader = self._host.engine.upgrader() if self._host.engine else None
        uid = await served_uid(self._host)
        table = await asyncio.to_thread(self.master_settings.effective)
        definition = self._definition()
        cluster = self._host.cluster
        is_foreign = cluster and definition.origin == cluster.origin and definition.uid not in ("", uid)
        if not is_foreign:
            await finish_in_thread(self.master_settings.save, table)
        shared = public(table)
        return {
            "engine": upgrader.engine if upgrader else "",
            "kubernetes": (await upgrader.installed() if upgrader else None) or "",
            "uid": uid,
            "for_workers": self.master_settings.digest_for_workers(table),
            "shared": {name: {"scope": each.scope.value, "shown": each.shown} for name, each in shared.items()},
            "own": sorted(shared.keys() & public({name: each for name, each in table.items() if each.is_own})),
        }

    async def _watch_settings(self, changed: Callable[[], None]) -> None:
        """Compare the applied settings with the definition, as soon as the cluster or this machine has any."""
        host = self._host
        if SETTINGS not in self._rollouts.actions.accepts:
            return
        if not is_present(host.state_directory / APPLIED_SETTINGS):
            await host.wait_until(lambda: self._rollouts.orders().get(SETTINGS))
        action = cast("_SettingsAction", await self._rollouts.actions.load(SETTINGS))
        while True:
            key = self._settings_key()
            target = self._definition().settings
            if host.cluster is not None:
                problem = shorten(await action.difference(target))
                self._settings = {"settings": target.get("sha256", ""), "settings_problem": problem} if problem else {}
                changed()
            with suppress(TimeoutError):
                async with asyncio.timeout(FILE_CHECK):
                    await host.wait_until(lambda: self._settings_key() != key)  # noqa: B023

    def _settings_key(self) -> object:
        cluster = self._host.cluster
        return cluster and cluster.masters, self._host.me.predecessors, self._definition().settings


async def served_uid(host: JobHost) -> str:
    """Return the UID of the cluster that this master's API server has, or "" without a kubeconfig.

    Raises EngineError.
    """
    if host.kubeconfig is None:
        return ""
    namespace = await ClusterObjects(host.kubeconfig.get_secret_value(), "kairos-fleet").get(
        "Namespace", "", "kube-system"
    )
    if namespace is None:
        raise EngineError("the API server has no namespace kube-system yet")
    return str(namespace["metadata"].get("uid", ""))
