"""Finds out how well this machine suits a master's role, for the election."""

import asyncio
import logging
from collections.abc import Sequence
from pathlib import Path

from kairos_core.agent import plan_preview
from kairos_core.agent.agent import Node
from kairos_core.cluster.fitness import Fitness, Hardware
from kairos_core.errors import KairosError
from kairos_core.host.threads import finish_in_thread
from kairos_core.interfaces import Engine
from kairos_core.model import EngineState, Finding, NodePlan, Role, Severity
from kairos_core.registry.providers import Kind
from kairos_sdk.findings import FIRST_START_NOTES, PREVENT_START
lazy from kairos_sdk.engine.minimums import judged_for
lazy from kairos_sdk.host.hardware import measure_hardware

logger = logging.getLogger(__name__)

RECHECK = 10.0
"""Seconds between two checks of a machine with a problem. A lower value notices a repair sooner, and costs more CPU."""

_USUAL_DIRECTORY = Path("/var/lib")


class FitnessCheck:
    """Keeps a node's `Fitness` up to date. A machine that can never be a master has none."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._reconciler = node.reconciler
        spec = node.reconciler.spec
        may_be_master = spec.rules.votes and spec.wish is not Role.WORKER
        self._engine = node.parts.engine if may_be_master else None
        self._hardware = Hardware()
        self._problems: Sequence[Finding] = ()
        self._may_not_attach = False

    async def measure(self) -> None:
        """Examine the machine. Call it before the node runs, because an election may take less than a second."""
        if self._engine is None:
            return
        is_new = self._reconciler.actions.local.durable.runs is None
        try:
            self._hardware = await finish_in_thread(self._measure_hardware, self._engine, times_disk=is_new)
            self._may_not_attach = is_new and await finish_in_thread(self._has_network_problem)
        except Exception:  # a bug in a plugin must not stop the agent
            logger.exception("cannot measure this machine")
        if is_new:
            self._problems = await self._find_problems(self._engine)
        self._update()

    async def run(self) -> None:
        """Follow the state of the networks and of Kubernetes, until cancelled."""
        if self._engine is None:
            return
        await self._node.clone_detection.is_certain.wait()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._recheck(self._engine))
            async for _ in self._node.driver.changes(urgent=True):
                self._publish()

    async def _recheck(self, engine: Engine) -> None:
        async for _ in self._node.driver.changes():
            while self._needs_check:
                self._problems = await self._find_problems(engine)
                self._publish()
                await asyncio.sleep(RECHECK)

    @property
    def _state(self) -> EngineState:
        runner = self._reconciler.engine
        return runner.status.state if runner else EngineState.ABSENT

    @property
    def _needs_check(self) -> bool:
        return self._state is EngineState.FAILED or (self._state is EngineState.ABSENT and bool(self._problems))

    def _publish(self) -> None:
        if self._update():
            self._node.job_host.introduce()

    def _update(self) -> bool:
        """Pass the current fitness to the controller. Return True if it has changed."""
        attachments = self._reconciler.attachments
        # What has worked is no obstacle, whatever a check has predicted.
        if attachments.used is not None:
            self._may_not_attach = False
        if self._state is EngineState.READY:
            self._problems = ()
        obstacle = next((each for each in self._problems if each.code in PREVENT_START), None)
        fitness = Fitness(
            hardware=self._hardware,
            has_obstacle=obstacle is not None or self._may_not_attach or attachments.error is not None,
            has_problem=bool(self._problems),
        )
        before = (self._reconciler.reconciler.fitness, self._reconciler.obstacle)
        self._reconciler.reconciler.fitness = fitness
        self._reconciler.obstacle = obstacle
        return before != (fitness, obstacle)

    def _plan(self) -> NodePlan:
        """Return the plan of a first master. Raises KairosError."""
        role = Role.MASTER if self._reconciler.spec.rules.ha_masters is None else Role.CLUSTER_INIT
        return plan_preview.plans_of(self._node.config, self._node.plugins, [role])[0]

    def _measure_hardware(self, engine: Engine, *, times_disk: bool) -> Hardware:
        try:
            directory = engine.datastore_directory(self._plan())
        except KairosError:  # the engine reports an invalid configuration when it starts
            directory = None
        hardware = measure_hardware(directory or _USUAL_DIRECTORY, times_disk=times_disk)
        return judged_for(hardware, self._node.parts.chosen[Kind.ENGINE.value][0])

    def _has_network_problem(self) -> bool:
        findings = (each for network, _ in self._node.parts.networks for each in network.examine())
        return any(each.verdict is Severity.WRONG for each in findings)

    async def _find_problems(self, engine: Engine) -> list[Finding]:
        """Return the engine's findings that predict a failure. A check that fails counts as passed."""
        try:
            plan = await finish_in_thread(self._plan)
            found = await finish_in_thread(engine.examine, [plan])
            refusal = await engine.foreign_kubernetes([plan]) or await engine.missing_disk(plan)
        except Exception:  # the engine reports it when it starts
            logger.debug("cannot check this machine", exc_info=True)
            return []
        problems = [each for each in found if each.verdict is Severity.WRONG or each.code in FIRST_START_NOTES]
        return [refusal, *problems] if refusal else problems
