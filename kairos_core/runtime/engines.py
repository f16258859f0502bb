"""Runs the Kubernetes engine: applies the desired configuration, polls the status, and reports changes."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_core.cluster.local_state import Restore
from kairos_core.errors import EngineError
from kairos_core.interfaces import Engine
from kairos_core.model import Address, EngineState, EngineStatus, Finding, NodePlan, PodNetworks, Role
from kairos_core.runtime.clock import wait_until_set

if TYPE_CHECKING:
    from kairos_core.interfaces.datastore import Datastore, Snapshot
    from kairos_core.runtime.restarts import SafeRestarts

logger = logging.getLogger(__name__)

LOOK_STARTING = 0.25
"""Seconds between status polls while Kubernetes starts: the maximum delay in reporting that it is ready."""

REST = 10
"""On a busy machine, the pause grows to this multiple of the slowest recent status check, up to LOOK_RUNNING."""

LOOK_RUNNING = 3.0
"""Seconds between status polls while Kubernetes runs. A lower value detects failures sooner, but uses idle CPU."""

LOOK_APPLYING = 1.0
"""Seconds between status polls while a plan is applied, which can take long during a download."""

APPLY_AGAIN = 10.0
"""Seconds until a plan that could not be applied is tried again."""

SNAPSHOT_TIMEOUT = 300.0
"""Seconds that a restore waits for its snapshot before it reports a failure. The snapshot is normally there already."""


@dataclass(frozen=True, slots=True)
class _Maintenance:
    """The asyncio events that signal the three steps of engine maintenance: begun, ended, and reconfigured."""

    begun: asyncio.Event = field(default_factory=asyncio.Event)
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    applied: asyncio.Event = field(default_factory=asyncio.Event)


class _BlockedError(EngineError):
    def __init__(self, finding: Finding) -> None:
        super().__init__(f"{finding.message}; {finding.remedy}")
        self.finding = finding


class EngineRunner:
    """Makes a Kubernetes engine plugin apply the desired Kubernetes configuration (the engine plan)."""

    def __init__(self, engine: Engine, changed: Callable[[], None] = lambda: None) -> None:
        """Create the runner. It calls `changed` after each change of the engine's status."""
        self.status = EngineStatus(EngineState.ABSENT)
        self.pods: PodNetworks | None = None
        """The networks of pods, as the engine last reported them; None while it has not."""
        self.preparations: Sequence[Callable[[NodePlan], Awaitable[None]]] = ()
        """The functions to await before the engine applies a plan."""
        self.restarts: SafeRestarts | None = None
        """Applies the plans, if set: it waits for turns, and returns to the last working arguments."""
        self._changed = changed
        self.is_dismissed = False
        """True if Kubernetes was removed from this machine, and there has been no new plan since."""
        self.is_stopped = False
        """True if Kubernetes was stopped with its data intact, and there has been no new plan since."""
        self.restored: Restore | None = None
        """The completed restore, if there has been no other request since."""
        self._restore: Restore | None = None
        self._snapshots: dict[str, tuple[Path, Snapshot]] = {}  # by origin
        self._changing = asyncio.Lock()
        self._engine = engine
        self._plan: NodePlan | None = None
        self._expected: NodePlan | None = None
        self._servers: tuple[Address, ...] = ()
        self._is_dismissing = self._is_stopping = self._was_installed = False
        self._new_plan = asyncio.Event()
        self._has_news = asyncio.Event()  # of a request, or of an expected plan
        self._maintenances: list[_Maintenance] = []

    @property
    def outlives_agent(self) -> bool:
        """True if Kubernetes is installed or configured on this machine. It keeps running after the agent exits."""
        return self._plan is not None or self._restore is not None or (self._was_installed and not self._is_dismissing)

    @property
    def has_external_datastore(self) -> bool:
        """True if this machine is meant to run as a master with an external database."""
        plan = self._plan
        if plan is None or not plan.role.is_master:
            return False
        return plan.datastore is not None or self._engine.has_external_datastore

    @property
    def is_pending(self) -> bool:
        """True while there is no plan, or the engine has not finished its attempt to apply the latest one."""
        return self._plan is None or self._new_plan.is_set() or self._changing.locked()

    def follow(self, plan: NodePlan) -> None:
        """Set the desired Kubernetes state (the plan) that the engine must apply from now on."""
        if plan != self._plan:
            is_other = self._plan is not None and (plan.role, plan.join) != (self._plan.role, self._plan.join)
            if is_other or plan.new_cluster or self._is_stopping:
                self.status = EngineStatus(EngineState.STARTING)  # a ready Kubernetes still runs the old plan
            self._request(plan=plan)

    def expect(self, plan: NodePlan) -> None:
        """Let the engine prepare for its first plan, which is not complete yet. Does nothing after any request."""
        self._expected = plan
        self._has_news.set()

    def apply_again(self) -> None:
        """Apply the current Kubernetes configuration again."""
        if self._plan is not None:
            self._new_plan.set()

    def restore(self, request: Restore) -> None:
        """Replace this machine's datastore with a snapshot, as soon as `offer_snapshot` has provided it."""
        if self._restore is not None and self._restore.origin == request.origin:
            self._restore = request
        else:
            self.status = EngineStatus(EngineState.STARTING)
            self._request(restore=request)

    def offer_snapshot(self, origin: str, directory: Path, snapshot: Snapshot) -> None:
        """Provide the snapshot for a restore. `origin` is the restore's ID. Replaces any earlier snapshot."""
        if origin not in self._snapshots and self._restore is not None:
            self.status = EngineStatus(EngineState.STARTING)
            self._new_plan.set()
        self._snapshots = {origin: (directory, snapshot)}

    async def prepare_growth(self) -> None:
        """Prepare the datastore for more masters. Configuration changes wait meanwhile. Raises EngineError."""
        async with self._changing:
            if self._plan is None or not self._plan.role.is_master:
                raise EngineError("this machine is not a running master. See: kairos status")
            await self._datastore().check_growth()
            if self._plan.role is Role.MASTER:
                await self._datastore().prepare_growth(replace(self._plan, role=Role.CLUSTER_INIT))

    def _request(self, *, plan: NodePlan | None = None, restore: Restore | None = None) -> None:
        """Set the next operation for the Kubernetes engine, and forget the result of the previous one."""
        self._plan = plan
        self._restore = restore
        self.restored = None
        self._is_dismissing = self.is_dismissed = self._is_stopping = self.is_stopped = False
        self._new_plan.set()
        self._has_news.set()

    @contextlib.asynccontextmanager
    async def maintenance(self, message: str) -> AsyncIterator[None]:
        """Postpone Kubernetes configuration changes while the context is open, and apply the configuration at its end.

        See `JobHost.engine_maintenance`.
        """
        while self._plan is None or self.status.state is EngineState.ABSENT:  # noqa: ASYNC110 - rare, and short
            await asyncio.sleep(LOOK_STARTING)
        maintenance = _Maintenance()
        self._maintenances.append(maintenance)
        self._new_plan.set()
        try:
            await maintenance.begun.wait()
            self._set(replace(self.status, state=EngineState.STARTING, message=message))
            yield
        finally:
            maintenance.ended.set()
        await maintenance.applied.wait()

    def use_servers(self, servers: tuple[Address, ...]) -> None:
        """Tell the engine about the API servers of live masters, if they changed. An empty list is not passed on."""
        if servers and servers != self._servers:
            self._servers = servers
            try:
                self._engine.use_servers(servers)
            except Exception:  # a bug in a plugin must not stop the agent
                logger.exception("the engine failed")

    def dismiss(self) -> None:
        """Remove Kubernetes and its data from this machine."""
        if not self._is_dismissing:
            self._request()
            self._is_dismissing = True

    def stop(self) -> None:
        """Stop Kubernetes on this machine, but keep its data."""
        if not self._is_stopping:
            self._request()
            self._is_stopping = True
            if self.status.state is EngineState.FAILED:  # from now on, a failure means that it could not be stopped
                self.status = EngineStatus(EngineState.STARTING)

    async def run(self) -> None:
        """Apply Kubernetes configurations and poll the status until cancelled. Kubernetes outlives the agent."""
        try:
            await self._run()
        finally:
            if self.restarts:
                await self.restarts.end_turn()

    async def _run(self) -> None:
        with contextlib.suppress(Exception):  # engine errors are reported when a plan is applied
            self._was_installed = await self._engine.service() is not None
        await self._has_news.wait()
        if self._expected is not None and not self._new_plan.is_set():
            await self._prepare_engine(self._expected)
        await self._new_plan.wait()
        slowest = 0.0
        while True:
            if self._new_plan.is_set():
                self._new_plan.clear()
                if not await self._execute():
                    await self._observe()
                    await wait_until_set(self._new_plan, APPLY_AGAIN)
                    self._new_plan.set()
                    continue
            if self._plan is None:
                await self._wait_for_request()
                continue
            began = time.monotonic()
            status = await self._poll_status()
            if not self._new_plan.is_set():  # otherwise it describes the previous request
                self._set(status)
                await self._observe()
            is_steady = self.status.state in (EngineState.READY, EngineState.STOPPED)
            slowest = max(0.9 * slowest, time.monotonic() - began)
            pause = LOOK_RUNNING if is_steady else min(LOOK_RUNNING, max(LOOK_STARTING, REST * slowest))
            await wait_until_set(self._new_plan, pause)

    async def _prepare_engine(self, plan: NodePlan) -> None:
        try:
            if not await self._obstacle(plan):
                async with self._reporting_progress():
                    await self._engine.prepare(plan)
        except Exception as error:  # `apply` tries again, and reports it
            logger.debug("cannot prepare Kubernetes yet: %s", error)

    async def _wait_for_request(self) -> None:
        if self._restore is not None and self._restore.origin not in self._snapshots:
            await wait_until_set(self._new_plan, SNAPSHOT_TIMEOUT)
            if not self._new_plan.is_set():
                self._failed("the backup to restore has not reached this machine. To send it again: kairos restore")
        await self._new_plan.wait()

    async def _observe(self) -> None:
        if self.restarts and self._plan is not None:
            await self.restarts.observe(self.status)

    async def _execute(self) -> bool:
        """Carry out the latest request (apply, restore, stop or remove); return True on success."""
        async with self._changing:
            if self._plan is not None:
                return await self._apply(self._plan)
            if self.restarts:
                await self.restarts.end_turn()
            if self._restore is not None:
                return await self._replace_data(self._restore)
            return await (self._halt() if self._is_stopping else self._remove())

    async def _replace_data(self, request: Restore) -> bool:
        if request.origin not in self._snapshots or self.restored:
            return True
        logger.info("restoring the cluster's data")
        return await self._attempt(self._restored(request))

    async def _restored(self, request: Restore) -> None:
        await self._prepare(request.plan)  # a restore may already start Kubernetes
        plan = await self._datastore().restore(*self._snapshots[request.origin], request.plan)
        if self._restore is not None and self._restore.origin == request.origin:
            self.restored = Restore(request.origin, plan)
            self.status = EngineStatus(EngineState.STARTING)
            self._changed()

    def _datastore(self) -> Datastore:
        datastore = self._engine.datastore()
        if datastore is None:
            raise EngineError(f"{type(self._engine).__name__} cannot restore or convert a cluster's datastore.")
        return datastore

    async def _apply(self, plan: NodePlan) -> bool:
        maintenances = self._maintenances
        self._maintenances = []
        for each in maintenances:
            each.begun.set()
            await each.ended.wait()
        logger.info("starting Kubernetes as %s", plan.role)
        is_applied = await self._attempt(self._applied(plan))
        for each in maintenances:
            each.applied.set()
        return is_applied

    async def _remove(self) -> bool:
        logger.info("removing Kubernetes")
        is_removed = await self._attempt(self._engine.remove())
        if is_removed and self.restarts:
            await self.restarts.forget()
        if is_removed and self._is_dismissing:
            self.is_dismissed = True
            self.status = EngineStatus(EngineState.ABSENT)
            self.pods = PodNetworks()
            self._changed()
        return is_removed

    async def _halt(self) -> bool:
        logger.info("stopping Kubernetes")
        if await self._attempt(self._stopped()) and self._is_stopping:
            self.is_stopped = True
            self.status = EngineStatus(EngineState.STOPPED)
            self._changed()
        return self.is_stopped or not self._is_stopping

    async def _stopped(self) -> None:
        if (datastore := self._engine.datastore()) is not None:
            await datastore.stop_api()  # the API server may be a container, which outlives the service
        elif (service := await self._engine.service()) is not None:
            await service.stop()

    async def _attempt(self, work: Awaitable[None]) -> bool:
        """Await an engine operation and return whether it succeeded. A failure is stored as the engine's status."""
        try:
            await work
        except _BlockedError as error:
            return self._failed(str(error), error.finding)
        except EngineError as error:
            return self._failed(str(error))
        except Exception as error:  # a plugin bug must not stop the node
            logger.exception("the engine failed")
            return self._failed(f"the engine failed with {error!r}; see the agent's log")
        return True

    async def _obstacle(self, plan: NodePlan) -> Finding | None:
        return await self._engine.foreign_kubernetes([plan]) or await self._engine.missing_disk(plan)

    async def _prepare(self, plan: NodePlan) -> None:
        """Let the jobs prepare the machine, unless the engine objects. They may replace its binary and images."""
        if finding := await self._obstacle(plan):
            raise _BlockedError(finding)
        for prepare in self.preparations:
            await prepare(plan)

    async def _applied(self, plan: NodePlan) -> None:
        """Apply a Kubernetes configuration and report its progress, such as a download. Raises the engine's errors."""
        await self._prepare(plan)
        async with self._reporting_progress():
            await (self.restarts or self._engine).apply(plan)

    @contextlib.asynccontextmanager
    async def _reporting_progress(self) -> AsyncIterator[None]:
        watching = asyncio.create_task(self._watch())
        try:
            yield
        finally:
            watching.cancel()
            await asyncio.gather(watching, return_exceptions=True)

    async def _watch(self) -> None:
        """While a configuration is being applied, poll the engine's status, and report it if it is `starting`.

        Other states are ignored, because they may still describe the old configuration.
        """
        while True:
            await asyncio.sleep(LOOK_APPLYING)
            with contextlib.suppress(Exception):  # engine errors are reported when the plan is applied
                status = await self._engine.status()
                if status.state is EngineState.STARTING and self._plan is not None:
                    self._set(status)

    def _failed(self, reason: str, finding: Finding | None = None) -> bool:
        failure = EngineStatus(EngineState.FAILED, reason, finding=finding)
        if failure != self.status:
            logger.error("%s", reason)
        self._set(failure)
        return False

    async def _poll_status(self) -> EngineStatus:
        try:
            return await self._engine.status()
        except Exception as error:
            failure = EngineStatus(EngineState.FAILED, f"cannot read the engine's status: {error!r}")
            if failure != self.status:
                logger.exception("the engine failed")
            return failure

    def _set(self, status: EngineStatus) -> None:
        if status != self.status:
            self.status = status
            if status.pods is not None:
                self.pods = status.pods
            self._changed()
