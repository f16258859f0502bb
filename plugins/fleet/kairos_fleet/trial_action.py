"""Applies a change that restarts the agent, and then keeps the change or rolls it back."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kairos_app.install.this_agent import restart_agent
from kairos_app.install.trial import Trial, TrialStep
from kairos_core import EngineState, KairosError, PeerId, Role
from kairos_core.model import READY_TIMEOUT
from kairos_fleet.reachability import PROBLEMS, passed_checks
from kairos_fleet.rollout.health import StartWatch, has_pod_network, require_accepted_arguments, too_slow, why_not_ready
from kairos_fleet.rollout.kinds import Action
from kairos_fleet.rollout.order import Order
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.errors import OperationError, disk_errors

if TYPE_CHECKING:
    from kairos_fleet.fleet import Fleet

logger = logging.getLogger(__name__)

STABLE = 15.0
"""Seconds for which the machine must stay healthy before it keeps a change."""

STABLE_IF_PROVED = 3.0
"""The same if another machine runs with that change already."""

POLL = 1.0
"""Seconds between two checks."""

WITNESSES = 3
"""Peers, preferably masters, of which one must reach this machine as well as before the change."""

FAILED_FOR = 20.0
"""Seconds for which Kubernetes may keep failing before the machine goes back, ahead of the trial's timeout."""

LONGEST_WAIT = 150.0
"""Seconds to wait for the peers, or for a restart of the agent. Normally the watchdog ends the wait sooner."""

VALIDATION_TIMEOUT = 120.0
"""Seconds for a child process that checks the machine's settings."""

_NOT_READY = "Kubernetes is not ready: "


async def on_disk[T](work: Callable[..., T], *arguments: Any) -> T:
    """Run a blocking function that changes files, in a separate thread, to its end. Raises KairosError."""
    with disk_errors("write the change to the disk"):
        return await finish_in_thread(work, *arguments)


class TrialAction(Action):
    """Makes a change and restarts the agent. Rolls back unless the peers are still reachable and Kubernetes works."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._host = fleet.host
        self._trial = Trial(self._host.state_directory)
        self._is_outdated = False  # this process was started before the change

    @abstractmethod
    def changed_paths(self) -> Sequence[Path]:
        """Return the files and symbolic links that are replaced when the change is applied (see `switch`)."""

    @abstractmethod
    def is_switched(self, order: Order) -> bool:
        """Return True if the changed files are already in place on the disk. This call blocks."""

    @abstractmethod
    def switch(self, order: Order) -> None:
        """Make the prepared change on the disk. Blocks, and raises OSError."""

    async def is_proved(self, order: Order) -> bool:
        """Return True if another machine has kept the very change that this one is about to make."""
        return False

    def clean_up(self) -> None:
        """Delete the files that are no longer needed after the change. This call blocks, and raises OSError."""

    async def apply(self, order: Order) -> None:
        trial = self._trial
        while not await self._begin(order):  # noqa: ASYNC110 - the watchdog may end the other trial
            await asyncio.sleep(POLL)
        is_confirmed = trial.step is TrialStep.CONFIRMED
        if trial.step is TrialStep.PENDING:
            if self._is_outdated or not await on_disk(self.is_switched, order):
                self._is_outdated = True
                await on_disk(self.switch, order)
                restart_agent()
                await asyncio.sleep(LONGEST_WAIT)
                raise OperationError("the agent did not restart")
            await self._wait_until_healthy(await on_disk(lambda: trial.notes))
            is_confirmed = await on_disk(trial.confirm)
        if not is_confirmed:
            raise OperationError(trial.reason)
        await self._close()

    async def revert(self, order: Order) -> None:
        if await self._step(order) is TrialStep.CONFIRMED:
            await self._close()
            raise OperationError("the change is not undone, because the machine has confirmed that it works")
        if await self._step(order) is None:
            await self._close()
            return
        await on_disk(self._trial.fail)
        deadline = time.monotonic() + LONGEST_WAIT
        while self._trial.step is not TrialStep.UNDONE:  # the agent with the failed change is stopped in this loop
            if time.monotonic() > deadline:
                raise OperationError("the service kairos-trial did not undo the change. See its log")
            await asyncio.sleep(POLL)
        try:
            await self._wait_until_healthy(await on_disk(lambda: self._trial.notes), is_back=True)
        except OperationError:
            await self._close()
            raise
        await self._close()

    async def _step(self, order: Order) -> TrialStep | None:
        step = self._trial.step
        return step if step and (await on_disk(lambda: self._trial.notes))["order"] == _name(order) else None

    async def _begin(self, order: Order) -> bool:
        """Begin this order's trial, unless it exists. Return False if another change must end first."""
        if await self._step(order):
            return True
        notes = {"order": _name(order), "is_proved": await self.is_proved(order), **await self._observe()}
        return await on_disk(self._if_free, self._trial.begin, self.changed_paths(), notes)

    async def _close(self) -> None:
        await on_disk(self._if_free, self._trial.close)
        with suppress(KairosError):  # unused files do no harm
            await on_disk(self.clean_up)

    def _is_free(self) -> bool:
        """Return True if the trial may be replaced or closed. This call blocks."""
        return self._trial.step not in (TrialStep.PENDING, TrialStep.FAILED)

    def _if_free(self, work: Callable[..., None], *arguments: Any) -> bool:
        with self._fleet.trial_lock:
            if is_free := self._is_free():
                work(*arguments)
            return is_free

    async def _observe(self) -> dict[str, Any]:
        """Return the reachable peers and Kubernetes' readiness before a change, for the health check after it."""
        view = self._fleet.rollouts.view()
        peers = view.alive - {view.me}
        answering = {peer for peer, each in self._fleet.inventory.machines().items() if each.accepts} & peers
        witnesses = sorted(answering & view.masters or answering)[:WITNESSES]
        checks = await asyncio.gather(*(passed_checks(self._host, peer) for peer in witnesses))
        most = max(map(len, checks), default=0)
        is_ready = self._host.engine is not None and (await self._host.engine.status()).state is EngineState.READY
        return {
            "peers": sorted(map(str, peers)),
            "witnesses": {str(peer): each for peer, each in zip(witnesses, checks, strict=True) if len(each) == most},
            "was_ready": is_ready,
            "had_pod_network": await has_pod_network(self._host),
            "arguments_error": self._host.arguments_error,
        }

    async def _wait_until_healthy(self, before: Mapping[str, Any], *, is_back: bool = False) -> None:
        """Wait for the peers and for Kubernetes. The trial is extended only while nothing but its start is missing."""
        began = last_problem = last_connected = time.monotonic()
        watch = StartWatch(began, longest_failure=math.inf if is_back else FAILED_FOR)
        stable = STABLE_IF_PROVED if before.get("is_proved") else STABLE
        has_connected = False
        logged = ""
        while True:
            network_problem = await self._network_problem(before)
            problem = network_problem or await self._engine_problem(before)
            now = time.monotonic()
            if problem != logged:
                logger.info("health check after the restart: %s", (logged := problem) or "passed")
            if not is_back:
                require_accepted_arguments(self._host, before.get("arguments_error"))
            state = self._host.engine_state if before["was_ready"] else EngineState.ABSENT
            has_failed = watch.has_failed(state, now)
            if not network_problem:
                is_starting = bool(problem) and state not in (EngineState.FAILED, EngineState.STOPPED)
                if is_starting or not has_connected:  # a slow restart of the agent must leave time for STABLE too
                    await on_disk(self._trial.extend)
                last_connected = now
                has_connected = True
            if problem:
                last_problem = now
                # The saved text is shown only if the trial's time runs out. The problem may be over by then.
                await on_disk(
                    self._trial.report, f"it was not healthy in time after its restart. Last problem: {problem}"
                )
                if has_failed or (network_problem and now - last_connected >= LONGEST_WAIT):
                    raise OperationError(problem)
                if now - began >= READY_TIMEOUT:
                    raise too_slow(problem.removeprefix(_NOT_READY))
            elif now - last_problem >= (POLL if is_back else stable):
                return
            await asyncio.sleep(POLL)

    async def _network_problem(self, before: Mapping[str, Any]) -> str:
        peers = [peer for peer in map(PeerId.parse, before["peers"]) if self._host.is_member(peer)]
        alive = sum(map(self._host.is_alive, peers))
        if 2 * alive < len(peers):
            return f"it lost its peers: it sees {alive} of {len(peers)}"
        problem = ""
        for peer, checks in before["witnesses"].items():
            passed = await passed_checks(self._host, PeerId.parse(peer))
            failed = [name for name in checks if name in PROBLEMS and name not in passed]
            if not failed:
                return ""
            problem = f"it lost its peers: {PROBLEMS[failed[0]]}"
        return problem

    async def _engine_problem(self, before: Mapping[str, Any]) -> str:
        if not before["was_ready"] or self._host.me.role is Role.NONE:
            return ""
        assert self._host.engine is not None
        status = await self._host.engine.status()
        if problem := why_not_ready(status, needs_pod_network=before.get("had_pod_network", True)):
            return f"{_NOT_READY}{problem}"
        # The old Kubernetes process is ready too, until the agent has applied the new settings.
        if self._host.engine_state is not EngineState.READY:
            return self._host.engine_error or "the agent has not started Kubernetes yet; see its log"
        return ""


def _name(order: Order) -> str:
    return f"{order.id}/{order.attempt}"
