"""Changes this machine's Kubernetes version, during a rolling upgrade or before Kubernetes first starts here."""

from __future__ import annotations

import asyncio
import logging
import platform
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from kairos_core import EngineError, EngineState, KairosError, Upgrader
from kairos_core.host.damaged_files import read_intact
from kairos_core.model import READY_TIMEOUT
from kairos_core.version import is_older, release_order
from kairos_fleet.definition.differences import version_remedy
from kairos_fleet.definition.kept_release import blob_of, find_local_file
from kairos_fleet.definition.kubernetes_target import (
    KIND,
    Target,
    architecture_of,
    is_archive,
    is_within_skew,
    minor_of,
    step_problem,
)
from kairos_fleet.files import write_file
from kairos_fleet.fleet import Fleet
from kairos_fleet.rollout.health import has_pod_network, wait_until_ready
from kairos_fleet.rollout.kinds import Action
from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.rules import Need
from kairos_fleet.rollout.state import Step
from kairos_sdk.blobs.store import Blob
from kairos_sdk.engine.etcd_versions import can_open_data, etcd_step_problem, with_observed
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread

logger = logging.getLogger(__name__)

LONGEST_FAILURE = 60.0
"""Seconds of failure, such as a crash loop, after which a machine does not wait for READY_TIMEOUT."""

SWITCH_TIMEOUT = 1500.0
"""Seconds for installing a version, including `kubeadm upgrade`, which waits up to five minutes for each component."""

FIRST_START_POLL = 3.0
"""Seconds between two checks whether Kubernetes has started on a machine that joined after the order."""

FETCH_PATIENCE = 20.0
"""Seconds for which a new machine tries to get the cluster's version, before it starts with the installed one."""

HANDOVER = 2.0
"""Seconds that a master reports `starting` before its first change, so that clients move to other masters."""


class KubernetesUpgrade(Action):
    """Carries out `kairos upgrade kubernetes` on this machine."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._host = fleet.host
        self._file = fleet.directory / "kubernetes-before"
        self._architecture = architecture_of(platform.machine())

    async def prepare(self, order: Order) -> Need:
        target = Target.from_json(order.target)
        upgrader = self._upgrader(target)
        while self._host.engine and await self._host.engine.service() is None:
            if order.is_planned(self._host.me.peer):
                await self._keep_files(order, target)
                return Need.NOTHING  # it has no role, and gets the version before its first start
            if self._fleet.definitions.observer.refused_version:
                return Need.NOTHING  # it will not start, and `kairos apply` repairs no machine that is still preparing
            await asyncio.sleep(FIRST_START_POLL)  # no turn waits for a machine that joined later
        if order.origin and self._is_master():  # it gets the version when it rejoins, together with the restored data
            await self._host.wait_until(lambda: self._has_rejoined() or not self._is_master())
        installed = await upgrader.installed()
        if installed and self._is_unasked_downgrade(installed, target):
            return Need.NOTHING
        if installed and self._is_master():
            minor_problem = upgrader.minor_upgrade_problem(installed)
            etcd = _etcd_versions(upgrader)
            if is_older(target.version, installed):
                etcd = with_observed(etcd, await self._fleet.inventory.observe_etcd())
            if problem := step_problem(installed, target.version, minor_problem, etcd):
                raise OperationError(problem)
        has_new_images = False
        if installed == target.version:
            await self._keep_files(order, target)
            has_new_images = await self._complete(order, target)
        else:
            await self._stage(order, target, waits=True)
        running = installed
        me = self._fleet.inventory.machines().get(self._host.me.peer)
        if installed == target.version and me and me.kubernetes and self._host.engine_state is EngineState.READY:
            running = me.kubernetes  # someone may have replaced the binaries since Kubernetes has started
        if running == target.version:
            has_failed = order.attempt > 1 and self._host.engine_state is not EngineState.READY
            return Need.TURN if has_failed or has_new_images else Need.NOTHING
        return Need.DRAIN if minor_of(running) != minor_of(target.version) else Need.TURN

    async def apply(self, order: Order) -> None:
        target = Target.from_json(order.target)
        upgrader = self._upgrader(target)
        if not self._version_before(order) and (installed := await upgrader.installed()):
            with disk_errors(f"write {self._file}"):
                await finish_in_thread(write_file, self._file, f"{order.id} {installed}".encode())
        await self._change(order, target.version, migrates=True)

    async def revert(self, order: Order) -> None:
        target = Target.from_json(order.target)
        before = self._version_before(order)
        if before in ("", target.version):
            raise OperationError("the machine has no earlier version of Kubernetes to return to")
        if self._is_master() and not await self._keeps_data(target, before):
            raise OperationError(
                f"cannot downgrade a master to {before}. To restore the backup from before, and lose later "
                "changes: kairos rollout undo"
            )
        # The old binaries come first: without a working kubelet, kubeadm cannot change the control plane.
        if await self._change(order, before, migrates=False):
            await self._upgrader(target).migrate(before)

    async def _keeps_data(self, target: Target, before: str) -> bool:
        """Return True if this master can return to the version `before` with the data that it has now."""
        observed = await self._fleet.inventory.observe_etcd()
        if minor_of(before) != minor_of(target.version):
            return False
        upgrader = self._upgrader(target)
        releases = upgrader.etcd_versions if observed else _etcd_versions(upgrader)  # `has_etcd` fails with the disk
        return can_open_data(releases, observed, target.version, before)

    def files(self, order: Order) -> Collection[str]:
        return [digest for each in (order.target, order.previous) if each for digest in _digests(each)]

    async def install_before_start(self, target: Target, kept: Target | None = None) -> None:
        """Install the cluster's version on a machine that is about to start in a new role. Raises KairosError.

        A machine that cannot get it, or has a newer one, keeps its own version if the masters support that. Without
        any version or files, the machine's own settings install Kubernetes. `kept` is the same release with the files
        that the masters keep, which replace nothing that this machine has.
        """
        has_kept_files = kept is not None and self._architecture in kept.files
        target = self._without_foreign_files(self._fleet.rollouts.orders().get(KIND), target)
        if kept and has_kept_files and self._architecture not in target.files:
            await self._install_kept(kept)
        await self._install_or_refuse(target)
        self._fleet.definitions.observer.refused_version = ""
        if kept and has_kept_files and await self._upgrader(kept).installed() == kept.version:
            await self._try_to_add_images(None, kept)

    async def add_kept_images(self, kept: Target) -> None:
        """Get the images that the masters could not offer before this machine's first start. Raises KairosError.

        Kubernetes does not restart. An engine that does not watch its directory imports them at its next start.
        """
        upgrader = self._upgrader(kept)
        if await upgrader.installed() != kept.version:
            return
        files = {name: await self._fetch(None, blob) for name, blob in (await self._missing_images(kept)).items()}
        order = self._fleet.rollouts.orders().get(KIND)
        is_changing = order is not None and not order.has_completed and order.target["version"] != kept.version
        if files and not is_changing:  # staging would delete the files that were prepared for that order
            await upgrader.stage(kept.version, files)

    def _without_foreign_files(self, order: Order | None, target: Target) -> Target:
        """An undo or a restore may name only the files that masters with another CPU have kept. Ignore those."""
        is_upgrade = order is not None and bool(order.source) and not order.origin
        return target if is_upgrade or self._architecture in target.files else Target(target.engine, target.version)

    async def _install_kept(self, kept: Target) -> None:
        """Install the masters' files on a machine that has no Kubernetes, and was not given any."""
        upgrader = self._upgrader(kept)
        if await upgrader.installed() or any(map(is_archive, await upgrader.local_files())):
            return
        try:
            await self._wait_for_files(None, kept)
            await self._stage(None, kept)
            await upgrader.switch(kept.version)
        except KairosError as error:  # it may be able to download them. If not, it is here again in a few seconds
            logger.warning("cannot get Kubernetes %s from the other machines: %s", kept.version, error)

    async def _complete(self, order: Order, target: Target) -> bool:
        """Get the images that an order names for the installed version. Return True if Kubernetes should restart."""
        if not order.source:  # the order of a restore or an undo may name files that only lost machines had
            await self._try_to_add_images(order, target)
            return False
        if self._upgrader(target).is_from_os_image():  # a turn would hide the Kubernetes of later images
            await self._add_images(order, target)
            return False
        if not await self._missing_images(target):
            return False
        await self._stage(order, target, waits=True)
        return True

    async def _try_to_add_images(self, order: Order | None, target: Target) -> None:
        try:
            await self._add_images(order, target)
        except KairosError as error:
            logger.warning("cannot get the container images of Kubernetes %s: %s", target.version, error)

    async def _add_images(self, order: Order | None, target: Target) -> None:
        if missing := await self._missing_images(target):
            if order is None:  # the first pods need them, and `add_kept_images` comes minutes later
                await self._wait_for_files(None, Target(target.engine, target.version, {self._architecture: missing}))
            files = {name: await self._fetch(order, blob) for name, blob in missing.items()}
            await self._upgrader(target).stage(target.version, files)

    async def _missing_images(self, target: Target) -> dict[str, Blob]:
        """Return the image archives of the installed release that this machine lacks."""
        wanted = {name: blob for name, blob in target.files.get(self._architecture, {}).items() if is_archive(name)}
        local = await self._upgrader(target).local_files() if wanted else {}
        present = [await blob_of(path) for name, path in local.items() if is_archive(name)]
        return {name: blob for name, blob in wanted.items() if blob not in present}

    async def _install_or_refuse(self, target: Target) -> None:
        upgrader = self._upgrader(target)
        observer = self._fleet.definitions.observer
        order = self._fleet.rollouts.view().orders.get(KIND)
        installed = await upgrader.installed()
        upgrader.cluster_version = target.version
        if not target.files and (installed is None or (installed == target.version and order is None)):
            return
        if installed == target.version and upgrader.is_from_os_image():
            return  # a copy would hide the Kubernetes of later images
        advice = version_remedy(target, is_from_os_image=upgrader.is_from_os_image())
        problem = f"it has Kubernetes {installed}, and the cluster runs {target.version}. To install that: {advice}"
        if not installed or (order and await self._may_replace(installed, target, order)):
            try:
                if installed != target.version:
                    await self._wait_for_files(order, target)
                    await self._stage(order, target)
                await upgrader.switch(target.version)
                return
            except KairosError as error:
                problem = f"cannot install Kubernetes {target.version}: {error}"
        elif installed == target.version:
            return
        if minor_of(installed) is None and not target.files:
            return  # a build of the user's own
        fits = is_within_skew(installed, target.version, is_master=self._is_master())
        if not fits or self._has_unfit_etcd(upgrader, installed or "", target.version):
            observer.refused_version = installed or ""
            raise OperationError(problem)
        logger.warning("starting with the installed version of Kubernetes: %s", problem)

    def _has_unfit_etcd(self, upgrader: Upgrader, installed: str, version: str) -> bool:
        """Return True if this machine is about to join the masters' etcd, with a version that must not do so."""
        cluster = self._host.cluster
        if cluster is None or cluster.has_external_datastore or len(cluster.masters) < 2 or upgrader.has_etcd():
            return False
        return self._is_master() and bool(etcd_step_problem(upgrader.etcd_versions, version, installed))

    async def install_for_restore(self, order: Order, *, is_staged: bool) -> None:
        """Install the version that a restore has ordered, before its data is opened. Raises KairosError.

        An upgrade goes on while the backup is prepared, so it may have replaced that version, or deleted its copy.
        `is_staged` says that the preparation has already found another version installed.
        """
        target = Target.from_json(order.target)
        upgrader = self._upgrader(target)
        if not is_staged and await upgrader.installed() == target.version:
            return
        try:
            await upgrader.switch(target.version)
        except EngineError:
            await self._stage(order, target)
            await upgrader.switch(target.version)

    def _is_ended_by_restore(self, order: Order) -> bool:
        """Return True if a restore has happened, and has put its own order in the place of this one."""
        cluster = self._host.cluster
        current = self._fleet.rollouts.orders().get(KIND)
        return bool(cluster and current and current.id != order.id and current.belongs_to(cluster.origin))

    async def _may_replace(self, installed: str, target: Target, order: Order) -> bool:
        """Return True if a start may install `target`. An order that was carried out here takes nothing back again."""
        if release_order(installed) < release_order(target.version):
            return True
        has_run = self._host.engine is not None and await self._host.engine.service() is not None
        if has_run and self._fleet.rollouts.view().step(self._host.me.peer, order) is Step.DONE:
            return False
        return not self._is_unasked_downgrade(installed, target)

    def _is_unasked_downgrade(self, installed: str, target: Target) -> bool:
        """Return True if this machine has a newer version, and the operator's order for `target` does not name it."""
        order = self._fleet.rollouts.orders().get(KIND)
        is_asked = order and order.target["version"] == target.version and order.is_planned(self._host.me.peer)
        return release_order(installed) > release_order(target.version) and not is_asked

    async def _change(self, order: Order, version: str, *, migrates: bool) -> bool:
        """Change to a version, and wait until it is ready. Return False if a restore has made that wrong."""
        upgrader = self._upgrader(Target.from_json(order.target))
        had_pod_network = await has_pod_network(self._host)
        try:
            async with asyncio.timeout(SWITCH_TIMEOUT), self._host.engine_maintenance(f"changing to {version}"):
                # Maintenance waits for a restore, whose data may not suit this version. A worker may still go back.
                if self._is_ended_by_restore(order) and (migrates or self._is_master()):
                    return False
                if self._is_master():
                    await asyncio.sleep(HANDOVER)
                if migrates:
                    await upgrader.migrate(version)
                await upgrader.switch(version)
        except TimeoutError:
            raise OperationError(f"{version} is not installed after {SWITCH_TIMEOUT / 60:.0f} min") from None
        await upgrader.confirm(version)
        await wait_until_ready(
            self._host, READY_TIMEOUT, longest_failure=LONGEST_FAILURE, needs_pod_network=had_pod_network
        )
        await self._fleet.inventory.refresh()
        return True

    async def _stage(self, order: Order | None, target: Target, *, waits: bool = False) -> None:
        """Fetch and check a version. Only a preparation `waits` for a lost connection; a start must not."""
        target = self._without_foreign_files(order, target)
        if target.files and self._architecture not in target.files:
            if await self._stage_given_files(target):
                return
            advice = f"Add them: kairos upgrade kubernetes {target.version}"
            raise OperationError(f"the upgrade has no files for {self._architecture}. {advice}")
        blobs = target.files.get(self._architecture, {})
        try:
            files = {name: await self._fetch(order, blob, waits=waits) for name, blob in blobs.items()}
        except OperationError as error:
            if order is None or order.source:  # the operator has sent these very files
                raise
            await self._stage_own_copy(target, error)
            return
        try:
            await self._upgrader(target).stage(target.version, files)
        except EngineError as error:
            if target.files:
                raise
            raise OperationError(
                f"the cluster runs {target.version}, but no upgrade has sent the files of that version "
                f"({str(error).rstrip('.')}). Send them: kairos upgrade kubernetes {target.version}"
            ) from None

    async def _stage_given_files(self, target: Target) -> bool:
        """Use the files that a new machine was given. Return False unless they have this version."""
        upgrader = self._upgrader(target)
        with suppress(EngineError):
            if not await upgrader.installed() and (files := await upgrader.local_files()):
                await upgrader.stage(target.version, files)
                return True
        return False

    async def _wait_for_files(self, order: Order | None, target: Target) -> None:
        """Fetch the files of a version, with some patience. After a power cut, their holders are starting too."""
        deadline = time.monotonic() + FETCH_PATIENCE
        while time.monotonic() < deadline:
            with suppress(OperationError):  # `_stage` reports it
                for blob in target.files.get(self._architecture, {}).values():
                    await self._fetch(order, blob)
                return
            await asyncio.sleep(FIRST_START_POLL)

    async def _stage_own_copy(self, target: Target, fetch_error: OperationError) -> None:
        """Use the copy that the last upgrade has kept here. A backup may name files that only lost machines had."""
        try:
            await self._upgrader(target).stage(target.version, {})
        except EngineError as error:
            raise OperationError(f"{fetch_error} ({str(error).rstrip('.')})") from None

    async def _fetch(self, order: Order | None, blob: Blob, *, waits: bool = False) -> Path:
        upgrader = self._host.engine.upgrader() if self._host.engine else None
        if upgrader and (path := await find_local_file(upgrader, blob)):
            return path
        if order is not None and blob.digest in _digests(order.target):
            if waits:
                return await self._fleet.rollouts.download(order, blob)
            return await self._fleet.rollouts.fetch(order, blob)
        return await self._fleet.blobs.fetch(blob, self._fleet.rollouts.view().alive)

    async def _keep_files(self, order: Order, target: Target) -> None:
        """Try to download the Kubernetes release files, so that machines that join later can get them from here."""
        with suppress(KairosError):
            for blob in target.files.get(self._architecture, {}).values():
                fetch = partial(self._fleet.rollouts.fetch, order, blob)
                await self._fleet.blobs.downloads.complete(blob, fetch)

    def _upgrader(self, target: Target) -> Upgrader:
        upgrader = self._host.engine.upgrader() if self._host.engine else None
        if upgrader is None or upgrader.engine != target.engine:
            raise OperationError(f"the machine does not run the engine {target.engine}. Check its p2p.plugins.engine")
        return upgrader

    def _is_master(self) -> bool:
        return self._host.cluster is not None and self._host.me.peer in self._host.cluster.masters

    def _has_rejoined(self) -> bool:
        cluster = self._host.cluster
        return cluster is not None and cluster.has_data and self._host.engine_state is EngineState.READY

    def _version_before(self, order: Order) -> str:
        """Return the Kubernetes version that this machine had before it first attempted this upgrade, or ""."""
        with suppress(OSError, ValueError):
            saved, _, version = read_intact(self._file).decode().partition(" ")
            return version if saved == order.id else ""
        return ""


def _etcd_versions(upgrader: Upgrader) -> Mapping[str, str]:
    return upgrader.etcd_versions if upgrader.has_etcd() else {}


def _digests(target: Mapping[str, Any]) -> list[str]:
    return [blob.digest for blob in Target.from_json(target).blobs]
