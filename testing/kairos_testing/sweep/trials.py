"""Plays the trials of one operation. Only the simulation imports this module.

The cluster is formed once. At each step that the plan has, the simulation forks: the child plays the fault, judges its
consequences and exits. The parent then goes on as if nothing had happened.
"""

from __future__ import annotations

import asyncio
import os
import signal
import traceback
from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Any

from kairos_testing.lab import LabError
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.runner import save_logs
from kairos_testing.lifecycle.steps.backups import back_up
from kairos_testing.lifecycle.terminal import Outcome
from kairos_testing.lifecycle.world import World
from kairos_testing.sweep.client import Client
from kairos_testing.sweep.faults import play_fault
from kairos_testing.sweep.interception import Interception
from kairos_testing.sweep.operations import Operation
from kairos_testing.sweep.owner import follow_advice, scrap_removed_machines
from kairos_testing.sweep.plan import MAIN_FAULTS, Fault, Plan, Step, Trial
from kairos_testing.sweep.results import UNDISTURBED, Result
from kairos_testing.virtual.system import fsync
from kairos_testing.virtual.system.files import real, real_open
from kairos_testing.virtual.system.forks import fork
from kairos_testing.virtual.system.kernel import Process, kernel

AFTERMATH = 3.0
"""Seconds after the command's end in which steps still count, such as those that clean up."""

WAIT_FOR_LOST = 60.0
"""Seconds after which the owner presses Ctrl-C, if the command waits for a machine that is lost."""

_RECORDED = 42
"""The exit code of a child that has written its result. The simulation ends one that spins with 0."""


class Trials:
    """The run of an operation without a fault, and in each child process one trial."""

    def __init__(self, world: World, name: str, operation: Operation, plan: Plan) -> None:
        self._world = world
        self._name = name
        self._operation = operation
        self._plan = plan
        self._loop = asyncio.get_running_loop()
        self._occurrences = Counter[tuple[Step, Fault]]()
        self._trial: Trial | None = None
        self._victim: asyncio.Future[Process] = self._loop.create_future()
        self._first_line = len(world.terminal.transcript)

    async def play(self) -> None:
        """Append each result to the plan's file."""
        failure = ""
        try:
            await self._play()
        except Exception as error:  # even after a bug of the test, its transcript is needed
            failure = str(error) if isinstance(error, Violation | LabError) else traceback.format_exc()
            self._world.terminal.note(f"  $ kairos status\n{(await self._world.terminal.read('status')).rstrip()}")
        result = self._result(self._trial, failure or fsync.report())
        if result.failure and self._plan.logs:
            save_logs(self._world, self._plan.logs / result.id)
        self._record(result)
        if self._trial is not None:
            os._exit(_RECORDED)

    async def _play(self) -> None:
        world = self._world
        if self._operation.needs_backup:
            await back_up(world)
        client = await Client.start(world) if self._operation.has_client else None
        self._interception = Interception(await self._roles(), self._choose)
        outcome = await self._run_command()
        if self._trial is None:
            outcome.require_success()
        await judge(world, self._operation, outcome)
        if client and not (self._trial and self._trial.fault is Fault.LOST_MACHINE):  # its writes may be lost with it
            await client.require_writes()

    async def _roles(self) -> dict[str, str]:
        world = self._world
        masters = await world.masters()
        roles = {host.machine.name: "master" if host in masters else "worker" for host in world.live}
        if target := self._operation.target:
            roles[target.machine.name] = f"target {roles[target.machine.name]}"
        return roles | {world.laptop.machine.name: "laptop"}

    async def _run_command(self) -> Outcome:
        world = self._world
        command, ending = await world.terminal.start(*self._operation.words)
        awaited: list[asyncio.Future[Any]] = [ending, self._victim]
        await asyncio.wait(awaited, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait([self._victim], timeout=AFTERMATH)
        self._interception.stop()
        if (trial := self._trial) is None:
            return await ending
        victim = await self._victim
        host = self._host_of(victim)
        world.random = Random(trial.id)
        world.terminal.note(f"  {trial.fault} on {host.name}, {trial.step}")
        await play_fault(world, trial.fault, host, victim.kill)
        self._interception.full_disk = None
        if trial.fault is Fault.LOST_MACHINE:
            await asyncio.wait([ending], timeout=WAIT_FOR_LOST)
            await command.kill(signal.SIGINT)
        return await ending

    def _host_of(self, process: Process) -> Host:
        return next(host for host in self._world.every_host if host.machine.name == process.computer.name)

    def _choose(self, step: Step, faults: Sequence[Fault]) -> Fault | None:
        """Play each planned trial of a step in a child process. Return its fault there, and None in the parent."""
        for fault in faults:
            self._occurrences[step, fault] += 1
            trial = Trial(operation=self._name, step=step, occurrence=self._occurrences[step, fault], fault=fault)
            if not self._plan.has(trial):
                continue
            code = fork()
            if code is None:
                self._trial = trial
                self._interception.stop()
                self._loop.call_soon_threadsafe(self._victim.set_result, kernel.process)
                return fault
            if code != _RECORDED:
                self._record(self._result(trial, f"the simulation has stood still or crashed, with the code {code}"))
        return None

    def _result(self, trial: Trial | None, failure: str) -> Result:
        terminal = self._world.terminal
        return Result(
            id=trial.id if trial else self._name,
            operation=self._name,
            fault=trial.fault if trial else UNDISTURBED,
            step=str(trial.step) if trial else "",
            failure=failure,
            transcript=terminal.transcript[self._first_line :] if failure or self._plan.only else (),
            all_steps=() if trial else [str(step) for step, fault in self._occurrences if fault in MAIN_FAULTS],
            cpu=round(sum(real.times()[:2]), 1),
        )

    def _record(self, result: Result) -> None:
        with real_open(self._plan.results, "a") as file:  # the running thread may be one of a machine
            file.write(result.encode())


async def judge(world: World, operation: Operation, outcome: Outcome) -> None:
    """Raise Violation unless a healthy status means that the operation is complete, or has left nothing behind.

    In the second case the same command must succeed now, unless a machine is lost.
    """
    was_whole = len(world.live) == len(world.hosts) or operation.is_repair
    await follow_advice(world, operation.words)
    await scrap_removed_machines(world)
    world.api.forget_kubeconfig()
    await world.until("a master is ready, as the status says", world.has_ready_master)
    if await operation.has_happened():
        await operation.require_rest()
        await _check_without_commands(world)
        if operation.is_idempotent and was_whole:
            await _require_nothing_to_do(world, operation)
        return
    if not outcome.code and was_whole:
        raise Violation(f"`{outcome.line}` has reported success, but has no effect")
    if not operation.is_repair:
        await _check_without_commands(world)
    if was_whole:
        await world.terminal.run(*operation.words)
        world.api.forget_kubeconfig()
        await operation.require_rest()
        await _check_without_commands(world)


async def _check_without_commands(world: World) -> None:
    """Like `check`, which also makes repairs that the status has not asked for."""
    commands = len(world.terminal.outputs)
    await check(world)
    if len(world.terminal.outputs) > commands:
        raise Violation("the status was healthy, but the cluster has needed a further command")


async def _require_nothing_to_do(world: World, operation: Operation) -> None:
    before = await world.fingerprint()
    del before["the rollouts"]  # one in which no machine takes a turn is no work
    outcome = await world.terminal.attempt(*operation.words)
    after = await world.fingerprint()
    if changed := [f"{key} from {before[key]} to {after[key]}" for key in before if before[key] != after[key]]:
        raise Violation(f"the status was healthy, but `{outcome.line}` has then changed {'; '.join(changed)}")
