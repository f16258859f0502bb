"""The job and the peer service `fleet`. The rest of the plugin is imported only after the cluster has formed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_core import EngineState, Finding, JobHost, NodePlan, PeerService, Role, Severity, Stream
from kairos_core.interfaces.supervision import JobWithParts, Supervisor
from kairos_fleet.settings import NAME, BackupSettings, FleetSettings
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.retention import RetentionSettings
lazy from kairos_fleet.fleet import Fleet
lazy from kairos_fleet.offsite.drill import end_drill

if TYPE_CHECKING:
    from kairos_app.control.interface import Control
    from kairos_core import PeerId

LONGEST_WAIT = 10
"""Seconds after the election at which the job starts, even if Kubernetes is still starting and needs the CPU."""

_NO_BACKUPS = Finding(
    "backup",
    Severity.NOTE,
    "Kairos takes no backups of this cluster, because automatic roles are off",
    "back up the datastore with the tools of your Kubernetes. To hide this note, set p2p.backup.enable to false",
    code="backups-not-taken",
)


class FleetJob(JobWithParts):
    """Publishes this machine's inventory, takes backups on a master, and keeps copies of other masters' backups."""

    name = NAME
    protects_kubernetes = True  # a drill stays isolated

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

    def start_parts(self, supervisor: Supervisor) -> None:
        self._host = supervisor.host
        self._fleet = None
        supervisor.start("start", partial(self._open_when_due, supervisor.host))

    def start_due_parts(self) -> None:
        host = self._host
        if host and host.engine is None and host.cluster is not None:
            self.open()

    async def _open_when_due(self, host: JobHost) -> None:
        await host.wait_until(lambda: self._fleet or host.cluster)
        with suppress(TimeoutError):
            async with asyncio.timeout(LONGEST_WAIT):
                await host.wait_until(lambda: host.engine is None or host.engine_state is EngineState.READY)
        self.open()

    def open(self) -> Fleet:
        """Return this node's `Fleet` object, whose parts start on first use.

        Raises OperationError before the job starts.
        """
        if self._fleet is None:
            if self.supervisor is None:
                raise OperationError("the agent is still starting. Try again in a few seconds")
            self._fleet = Fleet(self.supervisor.host, self._settings, self._backup, self._offsite, self._retention)
            self._fleet.start(self.supervisor)
        return self._fleet

    async def before_kubernetes(self, plan: NodePlan) -> None:
        """Give this machine the cluster's definition."""
        if (await self._started()).cluster is not None:
            from kairos_fleet.first_start import before_kubernetes  # noqa: PLC0415 - keeps the agent's start fast

            await self.open().drill.before_kubernetes()
            await before_kubernetes(self.open(), plan)
            await self.open().backup_first.note(plan)

    @asynccontextmanager
    async def restart_turn(self) -> AsyncIterator[None]:
        from kairos_fleet.turns.local_turns import NEW_CONFIGURATION  # noqa: PLC0415 - loaded with the Fleet

        await self._started()
        async with self.open().turns.turn(NEW_CONFIGURATION, stops_at_failure=True):
            await self.open().backup_first.take()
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

    def examine(self) -> Sequence[Finding]:
        notes = (_NO_BACKUPS,) if self._lacks_backups() else ()
        return (*super().examine(), *notes)

    def facts(self) -> Mapping[str, str]:
        notes = {"backup": "none, because automatic roles are off"} if self._lacks_backups() else {}
        return {**super().facts(), **notes}

    def machine_details(self) -> Mapping[PeerId, Mapping[str, str | int]]:
        self.start_due_parts()
        machines = self._fleet.inventory.machines() if self._fleet else {}
        return {peer: each.details for peer, each in machines.items()}

    def remove_with_state(self, state_directory: Path) -> Sequence[str]:
        return end_drill(state_directory)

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
