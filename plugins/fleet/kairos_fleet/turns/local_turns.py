"""Waits until this master may restart Kubernetes, and publishes the error if Kubernetes rejects new arguments."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

from kairos_core import EngineState, Finding, JobHost, PeerId, Severity
from kairos_core.interfaces.job import Activity, ActivityState
from kairos_core.model import Command, FindingKind, Remedy
from kairos_fleet.inventory.publisher import Inventory
from kairos_fleet.rollout.driver import Rollouts
from kairos_fleet.rollout.state import Phase
from kairos_fleet.rollout.view import View
from kairos_sdk.peers.entries import publish_entry
from kairos_sdk.text import clean

logger = logging.getLogger(__name__)

TOPIC = "fleet-arguments"
"""The topic in which a node says why Kubernetes did not start with its new arguments, after it has gone back."""

RESTARTS = "fleet-restarts"
"""The topic of a master that restarts Kubernetes outside a rollout, or waits to: {"message", "is_waiting"}."""

POLL = 1.0
"""Seconds between two checks while this master waits."""

INVENTORY_TIMEOUT = 90.0
"""Seconds after which an online master without an inventory counts as one whose agent does not take turns."""

DOWN_TIMEOUT = 90.0
"""Seconds without a ready Kubernetes after which a master no longer waits for offline masters."""

ONLY_MASTER_DOWN_TIMEOUT = 5.0
"""The same for the only master with new arguments. It has no quorum to protect, and may need them to become ready."""

LONG_WAIT = 900.0
"""Seconds of waiting after which the status shows a warning. They start again with the turn of each other master."""

MAX_ERROR = 400
"""Characters of a machine's error in the ledger."""

MAX_FINDINGS = 3
"""Machines whose errors the status shows."""

NEW_CONFIGURATION = "with its new configuration"
"""The purpose of the restart that follows a start of the agent."""

RESTART_WAITING = FindingKind("restart-waiting", is_per_machine=True)


class LocalTurns:
    """Coordinates this master's Kubernetes restarts outside of rollouts, using the same lock as the rollouts."""

    def __init__(self, host: JobHost, rollouts: Rollouts, inventory: Inventory) -> None:
        self._host = host
        self._rollouts = rollouts
        self._inventory = inventory
        self._waits: dict[str, tuple[float, str]] = {}  # by purpose: since when, and for what
        self._restarts: list[str] = []  # the purposes of the turns that this machine has
        self._has_rollouts_turn = False

    async def run(self) -> None:
        """Publish an error in the ledger while Kubernetes rejects this machine's new arguments, until cancelled."""
        async for _ in self._host.changes():
            error = self._host.arguments_error[:MAX_ERROR]
            publish_entry(self._host, TOPIC, {"error": error} if error else None)
            self._publish_restart()  # the agent may have stopped in the middle of one

    @asynccontextmanager
    async def turn(
        self, purpose: str, *, stops_at_failure: bool = False, is_urgent: Callable[[], bool] = lambda: False
    ) -> AsyncIterator[None]:
        """Wait until this machine may restart Kubernetes. `purpose` is the reason, as shown in messages.

        With `stops_at_failure`, it also waits while another master has rejected its new arguments. A master that is
        down, or whose restart `is_urgent`, waits only for a turn that is in progress.
        """
        async with AsyncExitStack() as lock:
            try:
                await self._wait(lock, purpose, stops_at_failure=stops_at_failure, is_urgent=is_urgent)
            finally:
                self._waits.pop(purpose, None)
                self._publish_restart()
            self._restarts.append(purpose)
            try:
                self._publish_restart()
                yield
            finally:
                self._restarts.remove(purpose)
                self._publish_restart()

    async def restart_within_rollout(self) -> bool:
        """Let a restart for a new configuration use the turn that this machine has in a rollout, and wait for its end.

        Return True if there was one. Otherwise it would begin only after the rollout has reported success.
        """
        was_due = False
        self._has_rollouts_turn = True
        try:
            while NEW_CONFIGURATION in (*self._waits, *self._restarts):
                was_due = True
                await asyncio.sleep(POLL)
        finally:
            self._has_rollouts_turn = False
        return was_due

    def _publish_restart(self) -> None:
        entry = None
        if NEW_CONFIGURATION in self._restarts and self._host.arguments_error:
            entry = {"message": "going back to its previous arguments", "is_waiting": False}
        elif self._restarts:
            entry = {"message": f"restarting {self._restarts[0]}", "is_waiting": False}
        elif self._waits:
            entry = {"message": min(self._waits.values())[1], "is_waiting": True}
        publish_entry(self._host, RESTARTS, entry)

    def activities(self) -> Sequence[Activity]:
        """Return the restarts of the online masters. A master that has gone offline starts Kubernetes again anyway."""
        entries = self._host.cluster_entries(RESTARTS)
        if not entries:
            return ()
        view = self._rollouts.view()
        return [
            Activity(
                kind="restart",
                title=f"Restart of Kubernetes on {view.name(peer)}",
                machines=(peer,),
                state=ActivityState.WAITING if entries[peer].get("is_waiting") else ActivityState.RUNNING,
                message=clean(entries[peer].get("message"), MAX_ERROR),
                follow_command="kairos status --watch",
            )
            for peer in sorted(view.masters & view.alive & entries.keys())
        ]

    async def _wait(
        self, lock: AsyncExitStack, purpose: str, *, stops_at_failure: bool, is_urgent: Callable[[], bool]
    ) -> None:
        """Wait until this master may restart Kubernetes.

        Afterwards, closing `lock` releases the masters' lock, or cancels the pending request for that lock.
        """
        began = last_ready = last_progress = time.monotonic()
        had_turns: set[PeerId] = set()
        first = self._host.cluster
        granted = None
        while first and (cluster := self._host.cluster or first).generation == first.generation:
            now = time.monotonic()
            view = self._rollouts.view()
            last_ready = now if self._host.engine_state is EngineState.READY else last_ready
            failed = self._failed_master() if stops_at_failure else None
            self._rollouts.without_turns = ignored = self._without_turns(view, now - began)
            if view.me not in cluster.masters or (granted and granted.is_set() and failed is None):
                return
            if self._has_rollouts_turn and purpose == NEW_CONFIGURATION:
                return
            down_timeout = ONLY_MASTER_DOWN_TIMEOUT if stops_at_failure and len(cluster.masters) == 1 else DOWN_TIMEOUT
            if (now - last_ready >= down_timeout or is_urgent()) and _active_master(view) is None:
                return
            if failed is not None:  # rollouts and renewals must not wait for this master
                await lock.aclose()
                granted = None
            elif granted is None:
                granted = asyncio.Event()
                lock.push_async_callback(_cancel, asyncio.create_task(self._hold_lock(granted)))
            if (active := _active_master(view)) is not None and active not in had_turns:
                had_turns.add(active)
                last_progress = now
            self._report(purpose, last_progress, self._obstacle(view, failed, ignored))
            await asyncio.sleep(POLL)

    def facts(self) -> Mapping[str, str]:
        """Return the `kairos status` line that says why this master is waiting to restart Kubernetes."""
        return {"restart": min(self._waits.values())[1]} if self._waits else {}

    def examine(self) -> Sequence[Finding]:
        """Return findings for a long wait to restart, and for machines whose Kubernetes has rejected new arguments."""
        remedy = Remedy(
            "fix that master first. To restart without a turn: ",
            Command("kairos engine stop"),
            ", then restart the agent",
        )
        long = {purpose: text for purpose, (began, text) in self._waits.items() if time.monotonic() - began > LONG_WAIT}
        waits = (
            Finding("restart", Severity.WRONG, text, remedy, kind=RESTART_WAITING, subject=purpose)
            for purpose, text in long.items()
        )
        return [*waits, *(_rejection(*each) for each in sorted(self._errors().values())[:MAX_FINDINGS])]

    def _errors(self) -> dict[PeerId, tuple[str, str]]:
        """Return the name and error of each other machine whose Kubernetes has rejected its new arguments."""
        entries = {peer: each for peer, each in self._host.cluster_entries(TOPIC).items() if peer != self._host.me.peer}
        names = self._rollouts.view().names if entries else {}
        return {peer: (names[peer], clean(entries[peer].get("error"), MAX_ERROR)) for peer in entries if peer in names}

    def _failed_master(self) -> PeerId | None:
        cluster = self._host.cluster
        return min(cluster.masters.intersection(self._errors()), default=None) if cluster else None

    def _without_turns(self, view: View, waited: float) -> frozenset[PeerId]:
        """Return the masters that do not coordinate their restarts with other masters, because they lack the plugin."""
        if waited < INVENTORY_TIMEOUT:
            return frozenset()
        silent = (view.masters & view.alive) - self._inventory.machines().keys() - view.states.keys()
        return frozenset(silent - {view.me})

    async def _hold_lock(self, granted: asyncio.Event) -> None:
        async with self._rollouts.local_turn():
            granted.set()
            await asyncio.Event().wait()

    def _obstacle(self, view: View, failed: PeerId | None, ignored: frozenset[PeerId]) -> str:
        if failed is not None:
            return f"{view.name(failed)} did not start with its new arguments"
        if (active := _active_master(view)) is not None:
            return f"it is the turn of {view.name(active)}"
        for peer in view.unready_masters():
            if peer not in ignored and (peer in view.states or peer not in view.alive):
                state = "not ready" if peer in view.alive else "offline"
                return f"{view.name(peer)} is {state}"
        is_ready = self._host.engine_state is EngineState.READY
        return "the other masters have not answered yet" if is_ready else "Kubernetes is not ready here"

    def _report(self, purpose: str, began: float, obstacle: str) -> None:
        text = f"this master waits to restart Kubernetes {purpose}: {obstacle}"
        if self._waits.get(purpose) != (began, text):
            logger.info("%s", text)
        self._waits[purpose] = began, text
        self._publish_restart()


def _active_master(view: View) -> PeerId | None:
    """Return an online master that is busy with a restart or a rollout step, or None.

    This master's own restart does not count.
    """
    turns = {peer: view.states[peer].turn for peer in view.masters & view.alive & view.states.keys()}
    active = (peer for peer, turn in turns.items() if turn and (peer != view.me or turn.phase is not Phase.LOCAL))
    return min(active, default=None)


def _rejection(name: str, error: str) -> Finding:
    message = f"Kubernetes on {name} did not start with its new arguments, so it uses the previous ones: {error}"
    return Finding(
        "arguments",
        Severity.WRONG,
        message,
        f"correct the configuration of {name}, and restart its agent",
        code="arguments-rejected",
        subject=name,
    )


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.wait({task})
