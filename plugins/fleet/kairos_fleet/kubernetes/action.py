"""Changes this machine's Kubernetes version, during a rolling upgrade or before Kubernetes first starts here."""

from __future__ import annotations

import asyncio
import logging
import platform
from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING

from kairos_core import EngineError, EngineState, KairosError, Upgrader
from kairos_fleet.errors import FleetError, disk_errors
from kairos_fleet.files import write_file
from kairos_fleet.kubernetes.target import (
    KIND,
    Target,
    architecture_of,
    is_within_skew,
    minor_of,
    sort_key,
    step_problem,
)
from kairos_fleet.rollout.action import Action
from kairos_fleet.rollout.health import wait_until_ready
from kairos_fleet.rollout.order import Mode, Order
from kairos_fleet.rollout.rules import Need

if TYPE_CHECKING:
    from kairos_fleet.fleet import Fleet

logger = logging.getLogger(__name__)

READY_TIMEOUT = 300.0
"""Seconds that the new version may take to become ready. It may have to pull images, and migrate data."""

LONGEST_FAILURE = 60.0
"""Seconds of failure, such as a crash loop, after which a machine does not wait for READY_TIMEOUT."""

SWITCH_TIMEOUT = 1500.0
"""Seconds for installing a version, including `kubeadm upgrade`, which waits up to five minutes for each component."""

FIRST_START_POLL = 3.0
"""Seconds between two checks whether Kubernetes has started on a machine that joined after the order."""

HANDOVER = 2.0
"""Seconds that a master reports `starting` before its first change, so that clients move to other masters."""


class KubernetesUpgrade(Action):
    """Carries out `kairos upgrade kubernetes` on this machine."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet, self._host = fleet, fleet.host
        self._file = fleet.directory / "kubernetes-before"
        self._architecture = architecture_of(platform.machine())

    async def prepare(self, order: Order) -> Need:
        target = Target.from_json(order.target)
        upgrader = self._upgrader(target)
        if (minor_of(self._oldest_master()) or 0) > (minor_of(target.version) or 0):
            return Need.NOTHING  # the masters were upgraded in another way since this order
        while self._host.engine and await self._host.engine.service() is None:
            if order.is_planned(self._host.me.peer):
                await self._keep_files(order, target)
                return Need.NOTHING  # it has no role, and gets the version before its first start
            await asyncio.sleep(FIRST_START_POLL)  # no turn waits for a machine that joined later
        installed = await upgrader.installed()
        problem = installed and step_problem(installed, target.version, upgrader.minor_upgrade_problem(installed))
        if problem and self._is_master():
            raise FleetError(problem)
        if installed == target.version:
            await self._keep_files(order, target)
            has_failed = order.attempt > 1 and self._host.engine_state is not EngineState.READY
            return Need.TURN if has_failed else Need.NOTHING
        await self._stage(order, target)
        has_company = any(
            self._host.is_alive(peer) for peer in self._fleet.inventory.machines() if peer != self._host.me.peer
        )
        return Need.DRAIN if has_company and minor_of(installed) != minor_of(target.version) else Need.TURN

    async def apply(self, order: Order) -> None:
        target = Target.from_json(order.target)
        upgrader = self._upgrader(target)
        if not self._version_before(order) and (installed := await upgrader.installed()):
            with disk_errors(f"write {self._file}"):
                await asyncio.to_thread(write_file, self._file, f"{order.id} {installed}".encode())
        await self._change(upgrader, target.version, migrates=True)

    async def revert(self, order: Order) -> None:
        target, before = Target.from_json(order.target), self._version_before(order)
        if before in ("", target.version):
            raise FleetError("the machine has no earlier version of Kubernetes to return to")
        if self._is_master() and minor_of(before) != minor_of(target.version):
            raise FleetError(
                f"cannot downgrade a master to {before}. Restore the backup from before the upgrade: kairos restore"
            )
        upgrader = self._upgrader(target)
        # The old binaries come first: without a working kubelet, kubeadm cannot change the control plane.
        await self._change(upgrader, before, migrates=False)
        await upgrader.migrate(before)

    def files(self, order: Order) -> Collection[str]:
        targets = [Target.from_json(each) for each in (order.target, order.previous) if each]
        return [blob.digest for each in targets for blobs in each.files.values() for blob in blobs.values()]

    async def before_first_start(self, order: Order) -> None:
        """On a new machine, install the last upgrade's Kubernetes version if the masters run it. Raises EngineError.

        If that fails, the machine may still start with a version of its own that the masters support. If the order has
        no files, the machine's own settings may install Kubernetes, as they did before the first upgrade.
        """
        engine, target, oldest = self._host.engine, Target.from_json(order.target), self._oldest_master()
        is_in_force = oldest == target.version if oldest else order.mode is not Mode.ABORTED
        if engine is None or not is_in_force or await engine.service() is not None:
            return
        installed = None
        try:
            upgrader = self._upgrader(target)
            if (installed := await upgrader.installed()) is None and not target.files:
                return
            if installed != target.version:
                await self._stage(order, target)
            await upgrader.switch(target.version)
        except KairosError as error:
            problem = f"cannot install the cluster's version of Kubernetes, {target.version}: {error}"
            if not is_within_skew(installed, target.version, is_master=self._is_master()):
                raise EngineError(problem) from None
            logger.warning("%s. Starting with the installed Kubernetes version %s", problem.rstrip("."), installed)

    async def _change(self, upgrader: Upgrader, version: str, *, migrates: bool) -> None:
        try:
            async with asyncio.timeout(SWITCH_TIMEOUT), self._host.engine_maintenance(f"changing to {version}"):
                if self._is_master():
                    await asyncio.sleep(HANDOVER)
                if migrates:
                    await upgrader.migrate(version)
                await upgrader.switch(version)
        except TimeoutError:
            raise FleetError(f"{version} is not installed after {SWITCH_TIMEOUT / 60:.0f} min") from None
        await upgrader.confirm(version)
        await wait_until_ready(self._host, READY_TIMEOUT, longest_failure=LONGEST_FAILURE)

    async def _stage(self, order: Order, target: Target) -> None:
        if target.files and self._architecture not in target.files:
            advice = f"Add them: kairos upgrade kubernetes {target.version}"
            raise FleetError(f"the upgrade has no files for {self._architecture}. {advice}")
        blobs = target.files.get(self._architecture, {})
        files = {name: await self._fleet.rollouts.fetch(order, blob) for name, blob in blobs.items()}
        try:
            await self._upgrader(target).stage(target.version, files)
        except EngineError as error:
            if target.files:
                raise
            raise FleetError(
                f"an undo returned the cluster to {target.version}, but no upgrade has sent the files of that version "
                f"({str(error).rstrip('.')}). Send them: kairos upgrade kubernetes {target.version}"
            ) from None

    async def _keep_files(self, order: Order, target: Target) -> None:
        """Try to download the Kubernetes release files, so that machines that join later can get them from here."""
        with suppress(KairosError):
            for blob in target.files.get(self._architecture, {}).values():
                await self._fleet.rollouts.fetch(order, blob)

    def _upgrader(self, target: Target) -> Upgrader:
        upgrader = self._host.engine.upgrader() if self._host.engine else None
        if upgrader is None or upgrader.engine != target.engine:
            raise FleetError(f"the machine does not run the engine {target.engine}. Check its p2p.plugins.engine")
        return upgrader

    def _is_master(self) -> bool:
        return self._host.cluster is not None and self._host.me.peer in self._host.cluster.masters

    def _oldest_master(self) -> str:
        """Return the oldest version of Kubernetes that another master reports, or ""."""
        masters = self._host.cluster.masters - {self._host.me.peer} if self._host.cluster else ()
        versions = [each.kubernetes for peer, each in self._fleet.inventory.machines().items() if peer in masters]
        return min(filter(minor_of, versions), key=sort_key, default="")

    def _version_before(self, order: Order) -> str:
        """Return the Kubernetes version that this machine had before it first attempted this upgrade, or ""."""
        with suppress(OSError, ValueError):
            saved, _, version = self._file.read_text().partition(" ")
            return version if saved == order.id else ""
        return ""


async def before_kubernetes(fleet: Fleet) -> None:
    """Before Kubernetes is configured, apply the cluster's upgrade order if there is one. Raises EngineError."""
    order, action = fleet.rollouts.orders().get(KIND), fleet.rollouts.actions.of(KIND)
    if order is not None and order.applies_to(fleet.host.me.peer) and isinstance(action, KubernetesUpgrade):
        await action.before_first_start(order)
