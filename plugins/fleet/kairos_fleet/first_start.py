"""Gives a machine the cluster's definition before it starts Kubernetes for the first time, or in another role."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, cast

from kairos_app.install.trial import Trial
from kairos_core import ClusterInfo, EngineError, KairosError, NodePlan
from kairos_core.host.damaged_files import read_intact
from kairos_core.host.files import APPLIED_SETTINGS
from kairos_core.host.written_files import WrittenFiles
from kairos_core.system.files import is_present
from kairos_fleet.definition.record import KUBERNETES, SETTINGS, Definition
from kairos_fleet.definition.restoring import Staged, put_files_back, read_staged
from kairos_fleet.definition.snapshot_retention import with_present_retention
from kairos_fleet.files import OUTDATED, write_file
from kairos_fleet.messages import ask
from kairos_fleet.rollout.order import Mode
from kairos_fleet.rollout.state import Step
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread
lazy from kairos_fleet.apply.first_settings import FirstSettings

if TYPE_CHECKING:
    from kairos_fleet.fleet import Fleet
    from kairos_fleet.kubernetes.action import KubernetesUpgrade

logger = logging.getLogger(__name__)

VERSION_WAIT = 120.0
"""Seconds that a machine without Kubernetes waits for the masters' version. A master may never publish it."""

NEWS_WAIT = 10.0
"""Seconds that a master with manifests waits for the others before it starts. All of them may be off."""


async def before_kubernetes(fleet: Fleet, plan: NodePlan) -> None:
    """Prepare this machine for a Kubernetes configuration. Raises EngineError if it cannot follow the definition."""
    host = fleet.host
    masters = fleet.definitions.observer.master_settings
    file = fleet.directory / "started-as"
    cluster = host.cluster
    is_master = plan.role.is_master
    if cluster is None or host.engine is None:
        return
    place = f"{cluster.id} master {cluster.origin}" if is_master else f"{cluster.id} worker"
    before = None
    with suppress(OSError, ValueError):
        before = read_intact(file).decode()
    try:
        if cluster.origin:  # first, because other settings restart the agent
            await fleet.restored_pods.before_start(cluster)
        # Without the file, as after damage, a Kubernetes that is already installed must not restart.
        is_restoring = is_master and bool(cluster.origin) and not cluster.has_data and before != place
        if is_restoring or before not in (None, place) or await host.engine.service() is None:
            was_master = before is not None and before.startswith(f"{cluster.id} master ")
            await _adopt(fleet, cluster, plan, was_master=was_master)
        elif is_master and len(cluster.masters) > 1:
            await _catch_up(fleet, cluster)
        if before != place:
            with suppress(OperationError), disk_errors(f"write {file}"):  # a full disk must not stop Kubernetes
                await finish_in_thread(write_file, file, place.encode())
        if is_master:
            if staged := await asyncio.to_thread(read_staged, host.state_directory, cluster.origin):
                # The engine's restore may have moved a directory with some of them aside.
                await finish_in_thread(put_files_back, masters, staged, replaces=False)
            await asyncio.to_thread(masters.use)
    except OperationError as error:
        raise EngineError(f"this machine cannot follow the cluster's definition: {error}") from None


async def _catch_up(fleet: Fleet, cluster: ClusterInfo) -> None:
    """Install the settings of a rollout that this master has missed, before it starts with outdated manifests."""
    host = fleet.host
    if SETTINGS not in fleet.settings.accepts or not is_present(host.state_directory / APPLIED_SETTINGS):
        return
    settings = FirstSettings(fleet)
    try:
        if not await asyncio.to_thread(settings.has_begun):
            service = await host.engine.service() if host.engine else None
            has_manifests = await asyncio.to_thread(WrittenFiles(host.state_directory).manifests)
            if not has_manifests or service is None or await service.is_running():
                return
            await _wait_for_news(fleet, cluster)
            view = fleet.rollouts.view()
            order = view.orders.get(SETTINGS)
            is_due = order and order.has_completed and order.mode is Mode.RUNNING and order.applies_to(view.me)
            if not (order and is_due) or view.step(view.me, order) is Step.DONE:
                return
        await settings.install(fleet.definitions.current().settings)
    except KairosError as error:  # the others may need this master for their quorum
        logger.warning("starting with the previous settings: %s", error)


async def _wait_for_news(fleet: Fleet, cluster: ClusterInfo) -> None:
    """Wait a little until this machine knows of the same applied settings as another master."""
    host = fleet.host
    others = sorted(cluster.masters - {host.me.peer})
    with suppress(TimeoutError, KairosError):
        async with asyncio.timeout(NEWS_WAIT):
            await host.wait_until(lambda: any(map(host.is_alive, others)))
            answer = await ask(host, next(filter(host.is_alive, others), others[0]), {"request": "settings-target"})
            await host.wait_until(lambda: fleet.definitions.current().settings == answer.get("target"))


async def _adopt(fleet: Fleet, cluster: ClusterInfo, plan: NodePlan, *, was_master: bool) -> None:
    """Install the applied settings, the masters' shared settings, and the version of Kubernetes."""
    is_master = plan.role.is_master
    definition = fleet.definitions.current()
    masters = fleet.definitions.observer.master_settings
    staged = await asyncio.to_thread(read_staged, fleet.host.state_directory, cluster.origin) if is_master else None
    if SETTINGS in fleet.settings.accepts:
        try:
            await _install_settings(fleet, definition)
        except KairosError as error:
            if cluster.masters != {fleet.host.me.peer}:
                raise OperationError(f"{str(error).rstrip('.')}. To send the settings again: kairos apply") from None
            logger.error("starting without the applied settings, because only a master can change them: %s", error)
    if staged:
        await finish_in_thread(put_files_back, masters, staged, replaces=True)
    if staged or (is_master and (plan.join or plan.rejoin)):
        if (theirs := staged.master_settings if staged else await fleet.definitions.ask_masters()) is not None:
            if staged:
                theirs = with_present_retention(theirs, await asyncio.to_thread(masters.effective))
            else:
                await fleet.new_masters.fetch_files(theirs)
            await finish_in_thread(partial(masters.take_over, theirs, may_move=staged is not None))
    elif not (is_master and (definition.number or was_master)):
        # This is a worker, or the master that creates a cluster. An unreadable definition has no number either.
        await asyncio.to_thread(masters.forget)
        if is_master and not cluster.origin:
            await finish_in_thread(masters.begin_cluster)
    if plan.join and definition.kubernetes is None:
        await _wait_for_version(fleet)
        definition = fleet.definitions.current()
    await _install_version(fleet, definition, staged, cluster.origin)


async def _wait_for_version(fleet: Fleet) -> None:
    """Wait until the cluster's version is known, if this machine is going to download Kubernetes.

    A machine may join before the first master is ready. A channel's release could be newer than that master's.
    """
    upgrader = fleet.host.engine.upgrader() if fleet.host.engine else None
    if upgrader is None or await upgrader.installed() or await upgrader.local_files():
        return
    with suppress(TimeoutError):
        async with asyncio.timeout(VERSION_WAIT):
            await fleet.host.wait_until(lambda: fleet.definitions.current().kubernetes)


async def _install_version(fleet: Fleet, definition: Definition, staged: Staged | None, origin: str) -> None:
    """Install the cluster's version of Kubernetes, or the one for the backup that this master is about to restore."""
    upgrader = fleet.host.engine.upgrader() if fleet.host.engine else None
    if upgrader is None:
        return
    is_accepted = KUBERNETES in fleet.settings.accepts
    order = fleet.rollouts.orders().get(KUBERNETES)
    if staged is None:
        if is_accepted and (release := definition.kubernetes):
            kept = fleet.definitions.with_kept_files().kubernetes
            await (await _upgrade_action(fleet)).install_before_start(release, kept)
    elif is_accepted and order and order.belongs_to(origin):
        await (await _upgrade_action(fleet)).install_for_restore(order, is_staged=bool(staged.version))
    elif staged.version:
        await upgrader.switch(staged.version)
    elif await upgrader.installed() is None:
        upgrader.cluster_version = staged.kubernetes  # a download of the newest release could be too new


async def _upgrade_action(fleet: Fleet) -> KubernetesUpgrade:
    return cast("KubernetesUpgrade", await fleet.rollouts.actions.load(KUBERNETES))


async def _install_settings(fleet: Fleet, definition: Definition) -> None:
    """Install the applied settings. If they differ from the current ones, the agent restarts, and calls this again."""
    view = fleet.rollouts.view()
    target = definition.settings
    if (order := view.orders.get(SETTINGS)) and view.step(view.me, order) is Step.DONE and not order.has_completed:
        target = order.target  # this machine has had its turn in a rollout that has not ended
    state = fleet.host.state_directory
    is_in_use = order is not None and view.step(view.me, order) in (Step.PREPARING, Step.APPLYING)
    if is_in_use:
        with suppress(OSError):  # a read-only disk must not stop Kubernetes
            (fleet.directory / "settings" / APPLIED_SETTINGS).with_suffix(OUTDATED).touch(0o600)
    elif not Trial(state).is_open:
        _delete_prepared_settings(fleet)
    if target or is_present(state / APPLIED_SETTINGS) or Trial(state).is_open:  # a trial may have removed the file
        await FirstSettings(fleet).install(target)


def _delete_prepared_settings(fleet: Fleet) -> None:
    """Delete the files that were prepared for this machine's previous role. They may have the secrets of masters.

    It uses no thread, so that a rollout cannot begin to use them meanwhile.
    """
    for file in (fleet.directory / "settings").glob(f"*{APPLIED_SETTINGS}"):
        with suppress(OSError):  # a read-only disk must not stop Kubernetes
            file.unlink()
