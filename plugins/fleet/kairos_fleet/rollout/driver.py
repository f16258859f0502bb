"""Runs the rollout rules on a node: observes, decides, saves, publishes, and runs the tasks."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kairos_core import EngineState, Finding, JobHost, KairosError, Metric, PeerId, Severity
from kairos_core.cluster.machine_names import safe_name
from kairos_core.host.damaged_files import read_json
from kairos_core.interfaces.job import Activity
from kairos_core.model import Cause, FindingKind
from kairos_fleet.files import write_padded
from kairos_fleet.rollout import cordons, lock, rules
from kairos_fleet.rollout.activities import rollout_activities
from kairos_fleet.rollout.health import wait_until_ready
from kairos_fleet.rollout.kinds import Actions
from kairos_fleet.rollout.order import Order, prefix, read_orders
from kairos_fleet.rollout.rules import Need, Task, Work
from kairos_fleet.rollout.starting_pods import wait_for_starting_pods
from kairos_fleet.rollout.state import TOPIC, Phase, State, Step, decode, encode
from kairos_fleet.rollout.summary import Status, Summary, cordon_findings, findings, list_names, summarize
from kairos_fleet.rollout.view import View, still_preparing
from kairos_fleet.rollout.watches import Watches
from kairos_fleet.storage import Blobs
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.transfers.retry import StallTimer

logger = logging.getLogger(__name__)

TURN_TIMEOUT = 2100.0
"""Seconds that a rollout waits for the workers of a turn, including a reboot. Then it halts."""

MASTER_TIMEOUT = 2100.0
"""Seconds that a rollout waits for a master that is offline or not ready. Then it halts."""

STEP_TIMEOUTS = {Work.APPLY: 2100.0, Work.REVERT: 2100.0, Work.BACKUP: 2100.0, Work.CORDON: 600.0}
"""Seconds after which a task fails, if its own, shorter timeouts have not ended it."""

STOP_TIMEOUT = 10.0
"""Seconds that a cancelled task may take to end. One that hangs, in a thread or on a process, is left behind."""

FILE_SIZE = 1 << 16
"""Bytes that the saved state always takes, so that it can still be saved when the disk fills up during a change."""

PREPARE_TIMEOUT = 1800.0
"""Seconds that a rollout waits for machines that neither are prepared nor download its files. Then it halts."""

MAX_ASKED = 5
"""Unprepared machines that a master asks whether they are downloading."""

SAVE_RETRY = 5.0
"""Seconds between two attempts to save the rollout state, for example while the disk is full."""

DOWN_AFTER = 60.0
"""Seconds without a ready Kubernetes after which a master may take its turn although another master is down too."""

CORDON_CHECK_DELAY = 10.0
"""Seconds after a turn at which a master looks for nodes that are still cordoned, and between two tries."""

_ROLLOUT_STATE_NOT_SAVED = FindingKind("rollout-state-not-saved", cause=Cause.NONE, is_per_machine=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class Callbacks:
    """What the rollouts need from the parts that are built on them."""

    take_backup: Callable[[], Awaitable[object]]
    """Backs up the cluster on this master."""

    in_force: Callable[[View], View]
    """Removes the orders that the cluster's definition has superseded, and adds the halts that it records."""

    with_later_steps: Callable[[Summary], Summary] = lambda summary: summary
    """Keeps a rollout from counting as complete while the masters take further steps for its change."""


class Rollouts:
    """Runs this node's part of all rollouts. It stays idle until a rollout is ordered or this master must restart."""

    def __init__(self, host: JobHost, directory: Path, blobs: Blobs, actions: Actions, callbacks: Callbacks) -> None:
        self._host = host
        self._blobs = blobs
        self._callbacks = callbacks
        self.actions = actions
        self._file = directory / "rollout.json"
        self._state: State | None = None
        self._save_error = ""
        self._save_retry: asyncio.TimerHandle | None = None
        self._tasks: dict[Task, asyncio.Task[Need | str]] = {}
        self._abandoned: set[asyncio.Task[Need | None]] = set()
        self._decoded: dict[PeerId, tuple[Mapping[str, Any], State | None]] = {}
        self._wake = asyncio.Event()
        self._local_lock = asyncio.Lock()
        self._request = asyncio.Event()  # the latest request for a local turn; it is set when the turn is granted
        self._is_ready = False
        self._has_cordons = False
        self._watches = Watches(host)
        self._last_ready = time.monotonic()
        self.without_turns: frozenset[PeerId] = frozenset()
        """The masters that a local turn does not wait for, because their agents do not take turns."""
        blobs.store.pins.append(lambda: actions.files(self.orders().values()))

    async def run(self) -> None:
        """Carry out the operator's rollout orders until cancelled."""
        if self._host.engine is None:  # such as a bridge
            return
        try:
            async with asyncio.TaskGroup() as watchers:
                watchers.create_task(self._watch_changes())
                watchers.create_task(self._watch_cordons())
                while True:
                    await self._wake.wait()
                    self._wake.clear()
                    if self._host.cluster is not None and not self._is_idle():
                        await self._reconcile()
                    else:
                        self._note_engine(self._host.engine_state)
        finally:
            tasks = list(self._tasks.values())
            self._tasks.clear()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def orders(self) -> Mapping[str, Order]:
        """Return this cluster's signed rollout orders, also those that are not in force, by kind, oldest first."""
        return read_orders(self._host.signed_values(prefix(self._host.me.cluster)))

    def view(self) -> View:
        """Return this node's knowledge of the rollouts: the orders in force, the machines and their progress."""
        return self._callbacks.in_force(self.full_view())

    def full_view(self) -> View:
        """Like `view`, but with all signed orders."""
        me = self._host.me
        cluster = self._host.cluster
        entries = self._host.cluster_entries("peers")
        nodes = {peer for peer, entry in entries.items() if entry.get("kind") == "node"}
        everyone = self._host.cluster_members()
        members = [each for each in everyone if each.peer in nodes]
        away = (each for each in everyone if each.peer not in entries and each.peer != me.peer)
        names = {each.peer: safe_name(each.name, each.peer) for each in members}
        return View(
            me=me.peer,
            orders=self.orders(),
            names=names,
            away={each.peer: safe_name(each.name, each.peer) for each in away},
            alive=frozenset(each.peer for each in members if each.alive),
            masters=cluster.masters if cluster else frozenset(),
            states={peer: state for peer, state in self._states().items() if peer in names},
            is_ready=self._is_ready,
            is_down=not self._is_ready and time.monotonic() - self._last_ready >= DOWN_AFTER,
            has_cordons=self._has_cordons,
            wants_local_turn=self._local_lock.locked(),
        )

    def summaries(self) -> list[Summary]:
        """Describe the last rollout of each kind, oldest first."""
        if not self.orders():
            return []
        view = self.view()
        return [self._callbacks.with_later_steps(summarize(view, order)) for order in view.orders.values()]

    def is_running(self, kind: str) -> bool:
        """Return True if a rollout of this kind has not ended, and is neither paused nor halted."""
        return kind in self.orders() and any(
            each.kind == kind and each.status is Status.RUNNING for each in self.summaries()
        )

    def examine(self) -> Sequence[Finding]:
        """Return a finding for each rollout that needs the operator."""
        remedy = "free space on that disk, or repair the disk. Until then, this machine takes no part in rollouts"
        unsaved = (
            [Finding("rollout", Severity.WRONG, self._save_error, remedy, kind=_ROLLOUT_STATE_NOT_SAVED)]
            if self._save_error
            else []
        )
        has_cordon_errors = any(state.cordon for state in self._states().values())
        return (*findings(self.summaries()), *(cordon_findings(self.view()) if has_cordon_errors else ()), *unsaved)

    def activities(self) -> Sequence[Activity]:
        """Return the rollouts that have not ended."""
        return list(rollout_activities(self.view())) if self.orders() else ()

    def metrics(self) -> Sequence[Metric]:
        """Return the gauge for halted rollouts, if there has been a rollout."""
        statuses = [each.status for each in self.summaries()]
        description = "Rollouts that have halted because of a failure"
        return [Metric("rollouts_halted", description, statuses.count(Status.HALTED))] if statuses else []

    def facts(self) -> Mapping[str, str]:
        """Return the fact about a rollout in progress, for scripts and commands that do not read activities."""
        active = [each for each in self.summaries() if each.status in (Status.RUNNING, Status.PAUSED)]
        return {"rollout": f"{active[0].title}: {active[0].status}; {active[0].message}"} if active else {}

    async def download(self, order: Order, blob: Blob) -> Path:
        """Like `fetch`, but wait for a lost connection."""
        # A machine that joins later must not wait for an administrator who has long gone.
        has_source = bool(order.source) and order.is_planned(self._host.me.peer)
        return await self._blobs.downloads.complete(blob, lambda: self.fetch(order, blob), has_source=has_source)

    async def fetch(self, order: Order, blob: Blob) -> Path:
        """Fetch a rollout's file from the administrator's machine or a peer, once per site. Raises OperationError."""
        view = self.view()
        steps = {peer: view.step(peer, order) for peer in view.alive if order.applies_to(peer)}
        holders = [peer for peer, step in steps.items() if step not in (None, Step.PREPARING, Step.FAILED)]
        source = [PeerId.parse(order.source)] if order.source else []
        others = [peer for peer, step in steps.items() if step in (None, Step.PREPARING)]
        try:
            return await self._blobs.fetch(blob, [*holders, *source], others=others)
        except OperationError:
            # A restore or an undo names no source, and a member that has kept the file may still be preparing.
            with suppress(OperationError):
                return await self._blobs.fetch(blob, view.alive.difference(holders, source))
            raise

    @asynccontextmanager
    async def local_turn(self) -> AsyncIterator[None]:
        """Wait until this master may restart Kubernetes. Exit the block once Kubernetes is ready or has failed.

        That is when no other master has a turn, and all of them are ready. It waits forever for a master that is
        offline, unless that master is in `without_turns`. `LocalTurns.turn` adds the exceptions.
        """
        async with self._local_lock:
            self._request = asyncio.Event()
            self._wake.set()
            try:
                await self._request.wait()
                yield
            finally:
                self._wake.set()

    def _is_idle(self) -> bool:
        has_work = self._local_lock.locked() or self._has_cordons or self._host.cluster_entries(TOPIC) or self.orders()
        return self._state is None and not has_work

    async def _reconcile(self) -> None:
        await self._observe_engine()
        saved = await asyncio.to_thread(self._load) if self._state is None else self._state
        view = self.view()
        state = saved
        request = self._request
        if _is_local(state) and not request.is_set():  # a new request must not inherit the turn of an earlier one
            state = lock.released(state)
        if view.wants_local_turn:
            view = replace(view, masters=view.masters - self.without_turns)
        finished = []
        for task, running in self._tasks.items():
            if running.done() and task in rules.tasks_of(view, state):
                finished.append(task)
                result = f"the step {task.work} was interrupted" if running.cancelled() else running.result()
                if isinstance(result, Need):
                    state = rules.finish(state, task, "", result)
                else:
                    state = rules.finish(state, task, result)
        while (decided := rules.decide(view, state)) != state:
            state = decided
        if state != saved or self._save_error:
            await self._try_to_save(state)
        if self._save_error:  # the results of finished tasks are kept for the next attempt
            state = rules.unsaved(view, saved, state, self._save_error)
            finished = []
        for task in finished:
            del self._tasks[task]
        is_lost = view.me in view.names and view.me not in view.states
        if (state != self._state or is_lost) and (state != State() or view.me in view.states):
            self._host.publish(TOPIC, encode(state))
        self._state = state
        has_turn = state.turn is not None and view.me in state.turn.machines  # only a master has a `turn`
        self._host.announce_maintenance(has_turn or state.active is not None)
        if _is_local(state) and not self._save_error:
            request.set()
        await self._run_tasks(view, state)

    async def _try_to_save(self, state: State) -> None:
        """Save the rollout state. If that fails, set `_save_error` and schedule another attempt."""
        if self._save_retry is not None:
            self._save_retry.cancel()
        try:
            await finish_in_thread(self._save, state)
            self._save_error = ""
        except OperationError as error:
            if str(error) != self._save_error:
                logger.warning("rollouts cannot continue on this machine: %s", error)
            self._save_error = str(error)
            self._save_retry = asyncio.get_running_loop().call_later(SAVE_RETRY, self._wake.set)

    async def _observe_engine(self) -> None:
        state = self._host.engine_state
        engine = self._host.engine
        if state is EngineState.ABSENT and engine is not None:  # a restarted agent has not applied a plan yet
            state = (await engine.status()).state
        self._note_engine(state)

    def _note_engine(self, state: EngineState) -> None:
        if self._is_ready or state is EngineState.READY:
            self._last_ready = time.monotonic()
        self._is_ready = state is EngineState.READY

    async def _run_tasks(self, view: View, state: State) -> None:
        wanted = rules.tasks_of(view, state)
        for task in self._tasks.keys() - wanted:
            self._tasks[task].cancel()
            await asyncio.wait([self._tasks.pop(task)])
        for task in wanted - self._tasks.keys():
            order = state.active if task.work in (Work.APPLY, Work.REVERT) else view.orders.get(task.kind)
            self._tasks[task] = asyncio.create_task(self._attempt(task, order, view))
            self._tasks[task].add_done_callback(lambda _: self._wake.set())

    async def _attempt(self, task: Task, order: Order | None, view: View) -> Need | str:
        """Run a rollout task, and return its result or its error message."""
        title = order.title if order else "rollout"
        logger.info("%s: %s %s", title, task.work, ", ".join(map(view.name, task.machines)))
        try:
            return await self._perform_in_time(task, order, view) or Need.NOTHING
        except Exception as error:  # a bug must halt the rollout, and not leave it waiting
            is_known = isinstance(error, KairosError)
            logger.warning("rollout '%s': the step '%s' failed: %s", title, task.work, error, exc_info=not is_known)
            reason = " ".join(self._host.redact(str(error)).split()) if is_known else ""  # every member can read it
            return reason or f"the step {task.work} failed with {type(error).__name__}; see its log"

    async def _perform_in_time(self, task: Task, order: Order | None, view: View) -> Need | None:
        """Run a task so that its timeout or a cancellation ends this call, even if the work itself does not end."""
        work = asyncio.create_task(self._perform(task, order, view))
        is_drain = task.work is Work.CORDON and task.machines  # the grace periods of its pods limit it
        timeout = None if is_drain else STEP_TIMEOUTS.get(task.work)
        try:
            if (await asyncio.wait([work], timeout=timeout))[0]:
                return work.result()
            raise OperationError(f"the step {task.work} has not ended after {(timeout or 0) / 60:.0f} min")
        finally:
            if work.cancel():
                self._abandoned.add(work)
                work.add_done_callback(self._forget)
                await asyncio.wait([work], timeout=STOP_TIMEOUT)

    def _forget(self, work: asyncio.Task[Need | None]) -> None:
        self._abandoned.discard(work)
        if not work.cancelled() and (error := work.exception()):
            logger.debug("a cancelled step of a rollout failed: %s", error)

    async def _perform(self, task: Task, order: Order | None, view: View) -> Need | None:
        if task.work is Work.CORDON:
            self._has_cordons = False
            if task.machines:
                await self._watches.wait_until_back()
                await wait_for_starting_pods(self._host)
            await cordons.cordon_only(self._host, view, task.machines, ignore_budgets=task.ignore_budgets)
        elif task.work is Work.BACKUP:
            if self._host.engine_state is not EngineState.READY:  # a busy master may miss a health check
                await wait_until_ready(self._host)
            await self._callbacks.take_backup()
        elif task.work is Work.WAIT:
            await asyncio.sleep(TURN_TIMEOUT)
            raise OperationError(
                f"{', '.join(map(view.name, task.machines))}: no result after {TURN_TIMEOUT / 60:.0f} min"
            )
        elif task.work is Work.WAIT_FOR_MASTERS:
            await asyncio.sleep(MASTER_TIMEOUT)
            names = list_names(view, task.machines)
            raise OperationError(
                f"{names}: this master has been offline or not ready for {MASTER_TIMEOUT / 60:.0f} min"
            )
        elif task.work is Work.WAIT_FOR_PREPARATION:
            assert order is not None
            await self._wait_for_preparation(order)
        else:
            assert order is not None
            action = await self.actions.load(order.kind)
            if task.work is Work.PREPARE:
                return await action.prepare(order)
            change = action.apply if task.work is Work.APPLY else action.revert
            with self._watches.interrupted():
                await change(order)
            await wait_for_starting_pods(self._host)
        return None

    async def _wait_for_preparation(self, order: Order) -> None:
        """Raise OperationError if a preparation hangs.

        A download may take any time: it fails by itself if it stalls.
        """
        timer = StallTimer(PREPARE_TIMEOUT)
        while True:
            await asyncio.sleep(PREPARE_TIMEOUT / 30)
            view = self.view()
            if not (late := still_preparing(view, view.orders.get(order.kind, order))):
                return
            for peer in late[:MAX_ASKED]:
                with suppress(KairosError):
                    if (await self._blobs.downloads_of(peer)).total:
                        timer.reset()
            if timer.is_over:
                raise OperationError(
                    f"{list_names(view, late)}: not prepared after {PREPARE_TIMEOUT / 60:.0f} min. "
                    f"See: kairos logs {view.name(late[0])}"
                )

    async def _watch_changes(self) -> None:
        async for _ in self._host.changes():
            self._wake.set()
            await asyncio.sleep(0)  # `run` works now, so `changes` sees the CPU time and pauses in proportion

    async def _watch_cordons(self) -> None:
        """Check whether a rollout has left a node cordoned: after each batch, a change of masters, or a restore.

        A backup from the middle of a rollout contains its cordons, even if this network never had that rollout.
        """
        checked: object = None
        while True:
            await asyncio.sleep(CORDON_CHECK_DELAY)
            cluster = self._host.cluster
            role = self._host.me.role
            if self._state is not None:
                self._wake.set()  # `View.is_down` depends on the time
            if not (cluster and role and role.is_master and (self._state is not None or cluster.origin)):
                continue
            masters = {peer: each for peer, each in self._states().items() if peer in cluster.masters}
            turns = {peer: each.turn for peer, each in masters.items() if each.turn}
            # A master takes its ticket before its turn, and a short turn can begin and end between two checks.
            tickets = {peer: each.ticket for peer, each in masters.items()}
            now = (cluster, self._state and self._state.highest, turns, tickets)
            if not self._is_ready or any(map(self._host.is_online, turns)):
                checked = None
            elif self._state and self._state.cordon:
                self._has_cordons = True
            elif checked != now:
                with suppress(KairosError):
                    self._has_cordons = await cordons.has_cordons(self._host)
                    checked = now
                    self._wake.set()

    def _states(self) -> dict[PeerId, State]:
        known = self._decoded
        entries = self._host.cluster_entries(TOPIC)
        self._decoded = {
            peer: known[peer] if peer in known and known[peer][0] == entry else (entry, decode(entry))
            for peer, entry in entries.items()
        }
        return {peer: state for peer, (_, state) in self._decoded.items() if state is not None}

    def _load(self) -> State:
        """Load this machine's saved rollout state, or return an empty state if the file is damaged.

        Losing the state is safe: the master then requests the masters' lock again, with a higher ticket number.
        """
        try:
            saved = read_json(self._file)
            if (state := decode(saved)) is None:
                raise ValueError("the file does not contain a valid rollout state")
            return replace(state, active=Order.from_json(saved["active"]) if saved["active"] else None)
        except FileNotFoundError:
            return State()
        except OSError, KeyError, TypeError, ValueError:
            logger.warning("%s cannot be read, so this machine prepares the current rollouts again", self._file)
            return State()

    def _save(self, state: State) -> None:
        text = json.dumps({**encode(state), "active": state.active and state.active.to_json()})
        with disk_errors(f"write {self._file}"):
            write_padded(self._file, text.encode(), FILE_SIZE)


def _is_local(state: State) -> bool:
    return state.turn is not None and state.turn.phase is Phase.LOCAL
