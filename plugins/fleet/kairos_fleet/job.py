"""The job and the peer service `fleet`. The rest of the plugin is imported only after the cluster has formed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING

from kairos_core import EngineState, Finding, Job, JobHost, Metric, NodePlan, PeerService, Role, Severity, Stream
from kairos_fleet.settings import NAME, BackupSettings, FleetSettings
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.retention import RetentionSettings

if TYPE_CHECKING:
    from kairos_app.control.interface import Control
    from kairos_core import PeerId
    from kairos_core.interfaces.job import Activity
    from kairos_fleet.fleet import Fleet

LONGEST_WAIT = 10
"""Seconds after the election at which the job starts, even if Kubernetes is still starting and needs the CPU."""

_NO_BACKUPS = Finding(
    "backup",
    Severity.NOTE,
    "Kairos takes no backups of this cluster, because automatic roles are off",
    "back up the datastore with the tools of your Kubernetes. To hide this note, set p2p.backup.enable to false",
    code="backups-not-taken",
)


class FleetJob(Job):
    """Publishes this machine's inventory, takes backups on a master, and keeps copies of other masters' backups."""

    def __init__(
        self,
        settings: FleetSettings,
        backup: BackupSettings,
        offsite: OffsiteSettings | None = None,
        retention: RetentionSettings | None = None,
    ) -> None:
        self._settings = settings
        self._backup = backup
        self._offsite = offsite or OffsiteSettings()
        self._retention = retention or RetentionSettings()
        self._host: JobHost | None = None
        self._fleet: Fleet | None = None
        self._opened = asyncio.Event()

    async def run(self, host: JobHost) -> None:
        self._host = host
        await self._wait_until(host, lambda: host.cluster is not None)
        with suppress(TimeoutError):
            async with asyncio.timeout(LONGEST_WAIT):
                await self._wait_until(host, lambda: host.engine is None or host.engine_state is EngineState.READY)
        await self.open().run()

    async def _wait_until(self, host: JobHost, condition: Callable[[], bool]) -> None:
        """Wait until `condition` returns True, or until an incoming request has started the fleet plugin early."""
        if self._fleet is not None or condition():
            return
        waits = [asyncio.create_task(host.wait_until(condition)), asyncio.create_task(self._opened.wait())]
        try:
            (await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED))[0].pop().result()
        finally:
            for each in waits:
                each.cancel()

    def open(self) -> Fleet:
        """Return this node's `Fleet` object, which is created on first use.

        Raises OperationError before the job starts.
        """
        if self._host is None:
            raise OperationError("the agent is still starting. Try again in a few seconds")
        if self._fleet is None:
            from kairos_fleet.fleet import Fleet  # noqa: PLC0415 - keeps the agent's start fast

            self._fleet = Fleet(self._host, self._settings, self._backup, self._offsite, self._retention)
            self._opened.set()
        return self._fleet

    async def before_kubernetes(self, plan: NodePlan) -> None:
        """Give this machine the cluster's definition."""
        if (await self._started()).cluster is not None:
            from kairos_fleet.first_start import before_kubernetes  # noqa: PLC0415 - keeps the agent's start fast

            await before_kubernetes(self.open(), plan)
            await self.open().effects.backup.note(plan)

    @asynccontextmanager
    async def restart_turn(self) -> AsyncIterator[None]:
        from kairos_fleet.turns.local_turns import NEW_CONFIGURATION  # noqa: PLC0415 - loaded with the Fleet

        await self._started()
        async with self.open().turns.turn(NEW_CONFIGURATION, stops_at_failure=True):
            await self.open().effects.backup.take()
            yield

    async def _started(self) -> JobHost:
        while self._host is None:  # noqa: ASYNC110 - the job is about to start
            await asyncio.sleep(0.1)
        return self._host

    @property
    def is_in_use(self) -> bool:
        """Whether a bridge must keep running: it has the files of an unfinished rollout, or a part of a download."""
        if self._fleet is None or self._host is None:
            return False
        if self._fleet.blobs.store.has_partial_files():  # a bridge deletes its files when it stops
            return True
        rollouts = self._fleet.rollouts
        me = str(self._host.me.peer)
        own = {order.id for order in rollouts.orders().values() if order.source == me}
        return bool(own) and any(
            each.id in own and each.status not in ("aborted", "complete") for each in rollouts.summaries()
        )

    def _fleet_for_status(self) -> Fleet | None:
        """Return the `Fleet` if it is due. A command may ask a new bridge before `run` has noticed the cluster."""
        host = self._host
        return self.open() if host and host.engine is None and host.cluster is not None else self._fleet

    def examine(self) -> Sequence[Finding]:
        notes = (_NO_BACKUPS,) if self._lacks_backups() else ()
        fleet = self._fleet_for_status()
        return (*(fleet.examine() if fleet else ()), *notes)

    def facts(self) -> Mapping[str, str]:
        notes = {"backup": "none, because automatic roles are off"} if self._lacks_backups() else {}
        if (fleet := self._fleet_for_status()) is None:
            return notes
        local = {**fleet.renewal.facts(), **fleet.turns.facts(), **notes}
        versions = {**fleet.inventory.facts(), **fleet.definitions.facts()}
        return {**versions, **fleet.backup_facts(), **fleet.rollouts.facts(), **local}

    def activities(self) -> Sequence[Activity]:
        if (fleet := self._fleet_for_status()) is None:
            return ()
        return (*fleet.rollouts.activities(), *fleet.turns.activities(), *fleet.effects.activities())

    def machine_details(self) -> Mapping[PeerId, Mapping[str, str | int]]:
        fleet = self._fleet_for_status()
        return {peer: each.details for peer, each in fleet.inventory.machines().items()} if fleet else {}

    def metrics(self) -> Sequence[Metric]:
        if (fleet := self._fleet) is None:
            return ()
        statuses = [str(each.status) for each in fleet.rollouts.summaries()]
        halted = Metric("rollouts_halted", "Rollouts that have halted because of a failure", statuses.count("halted"))
        parts = (fleet.backups.health(), fleet.outside_copy(), fleet.renewal, fleet.etcd)
        return (*([halted] if statuses else []), *(metric for part in parts for metric in part.metrics()))

    def _lacks_backups(self) -> bool:
        """Return True if Kubernetes runs outside an elected cluster, where no master takes backups."""
        host = self._host
        if host is None or host.has_automatic_roles or not self._backup.enable:
            return False
        machines = host.cluster_members() if host.is_bridge else [host.me]
        return host.cluster is None and any(each.role not in (None, Role.NONE) for each in machines)


async def fleet_of(node: JobHost | Control) -> Fleet:
    """Return a node's `Fleet` object. Raises OperationError if the background job `fleet` does not run there."""
    job = node.job(NAME)
    if not isinstance(job, FleetJob):
        raise OperationError(
            "this agent does not run the job 'fleet', which this command needs. Add the job to p2p.plugins.jobs, and "
            "restart the agent"
        )
    await asyncio.sleep(0)  # another job may have been started just before this one
    return job.open()


class FleetService(PeerService):
    """Passes requests from peers to the fleet plugin's background job."""

    async def serve(self, stream: Stream, host: JobHost) -> None:
        from kairos_fleet.messages import answer  # noqa: PLC0415

        async def dispatch(request: Mapping[str, object]) -> Mapping[str, object] | None:
            return await (await fleet_of(host)).handle(stream, request)

        await answer(stream, dispatch)
