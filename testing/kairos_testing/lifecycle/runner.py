"""Plays the moves of a seed in a lab, and shrinks a failure."""

from __future__ import annotations

import asyncio
import shutil
import time
import traceback
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

from kairos_testing.lab import ForkServer, Lab, LabError
from kairos_testing.lifecycle import notifications
from kairos_testing.lifecycle.adapter import EngineAdapter
from kairos_testing.lifecycle.archives import build_name
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.conditions import CONDITIONS, Watcher
from kairos_testing.lifecycle.faults import BETWEEN, DURING
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.lasting_faults import OVERLAPPING, overlap
from kairos_testing.lifecycle.membership import form_cluster, replace_or_remove
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.neighbour import Neighbour
from kairos_testing.lifecycle.new_bridge import require_same_problems
from kairos_testing.lifecycle.sequence import Move, without
from kairos_testing.lifecycle.steps import PLAYABLE
from kairos_testing.lifecycle.steps.objects import create_object
from kairos_testing.lifecycle.time_faults import NEEDS_VIRTUAL_TIME
from kairos_testing.lifecycle.world import World
from kairos_testing.volumes import fetch_restic

SERVICES_EVERY = 4
"""In every such seed the agents are services of systemd. Elsewhere they are forked, which takes less CPU time."""

RESTARTING_STEPS = (
    "replace-key",
    "upgrade-kairos",
    "apply",
    "apply-bad",
    "interrupt",
    "undo",
    "retention",
    "manifest",
    "during-rollout",
    "mirror",
    "mirror-restore",
    "rebuild",
    "drill",
    "old-machine",
)
"""The steps in which agents restart. A sender then measures the duration of a problem from zero."""

_WITH_VOLUMES = ("volume-", "during-", "mirror", "rebuild", "drill", "old-machine")


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The end of a run. `played` includes the move that failed. `cpu` is the seconds that the machines used."""

    seed: int
    played: Sequence[Move]
    failure: str = ""
    transcript: Sequence[str] = ()
    seconds: float = 0.0
    cpu: float = 0.0
    options: str = ""  # further ones that are needed to play it again
    trace: str = ""  # the digest of a run in virtual time
    summary: str = ""  # to print even if it has passed
    conditions: Sequence[str] = ()

    def describe(self) -> str:
        """Return the commands that ran, what went wrong, and how to play it again."""
        moves = f" --play '{' '.join(map(str, self.played))}'" if self.played else ""
        conditions = "".join(f"--condition {name} " for name in self.conditions)
        again = f"To play it again: {self.options}{conditions}--seeds {self.seed}{moves}"
        return "\n".join([*self.transcript, f"Seed {self.seed} has failed:", self.failure, again])


async def play(  # noqa: PLR0913 - keyword options
    seed: int,
    moves: Sequence[Move],
    engine: EngineAdapter,
    forks: ForkServer,
    *,
    logs: Path | None = None,
    report: Callable[[str], None] = lambda line: None,
    conditions: Sequence[str] = (),
) -> Result:
    """Form a cluster, and play moves until one fails. Needs root. Raises LabError if no lab can be made.

    After a failure, the machines' logs are copied to the directory `logs`. `report` gets the transcript as it grows.
    The faults in `NEEDS_VIRTUAL_TIME` and `OVERLAPPING` are left out, and so is the step `new-addresses`.
    `conditions` are names in `CONDITIONS`.
    """
    moves = without(moves, (*NEEDS_VIRTUAL_TIME, *OVERLAPPING, "new-addresses"))
    has_services = seed % SERVICES_EVERY == 0
    needs_restic = any(move.name.startswith(_WITH_VOLUMES) for move in moves)
    restic = str(await asyncio.to_thread(fetch_restic)) if needs_restic else ""
    async with Lab(forks=forks, containers=True, systemd=has_services) as lab:
        world = World(lab, Host(await lab.add("laptop"), "bridge"), engine, report)
        world.model.build = build_name(0) if has_services else ""
        world.restic = restic
        return await play_in(world, seed, moves, logs, conditions=conditions)


async def play_in(  # noqa: PLR0913 - keyword options
    world: World,
    seed: int,
    moves: Sequence[Move],
    logs: Path | None = None,
    *,
    then: Callable[[], Awaitable[None]] | None = None,
    has_neighbour: bool = False,
    conditions: Sequence[str] = (),
) -> Result:
    """Like `play`, in a world that has only its laptop. `then` continues the life after the moves."""
    began = time.monotonic()
    failure = ""
    played: list[Move] = []
    world.random = Random(seed)
    try:
        neighbour = await Neighbour.beside(world) if has_neighbour else None
        watchers: list[Watcher] = [neighbour.unaffected_by] if neighbour else []
        async with AsyncExitStack() as life:
            watchers += [await life.enter_async_context(CONDITIONS[name](world)) for name in conditions]
            await form_cluster(world)
            await check(world)
            await notifications.start_notifications(world)
            for move in moves:
                played.append(move)
                await _play_watched(world, move, watchers)
            if then is not None:
                await then()
            await _finish(world)
        if neighbour is not None:
            await neighbour.require_unchanged()
    except Exception as error:  # even after a bug of the test, its transcript and its logs are needed
        failure = str(error) if isinstance(error, Violation | LabError) else traceback.format_exc()
        world.terminal.note(f"  $ kairos status\n{(await world.terminal.read('status')).rstrip()}")
        if logs is not None:
            save_logs(world, logs)
    finally:
        cpu = _cpu_seconds(world.lab)
        for host in (*world.every_host, *world.neighbours):
            await host.destroy()
    transcript = [line.replace(f"{world.lab.directory}/", "") for line in world.terminal.transcript]
    seconds = time.monotonic() - began
    return Result(
        seed=seed,
        played=played,
        failure=failure,
        transcript=transcript,
        seconds=seconds,
        cpu=cpu,
        conditions=conditions,
    )


async def shrink(failed: Result, play_again: Callable[[Sequence[Move]], Awaitable[Result]]) -> Result:
    """Drop moves, and then faults during steps, as long as the run still fails in the same step."""

    async def attempt(moves: Sequence[Move]) -> bool:
        nonlocal failed
        result = await play_again(moves)
        is_same = bool(result.failure) and [each.name for each in result.played[-1:]] == [failed.played[-1].name]
        if is_same:
            failed = result
        return is_same

    size = len(failed.played) - 1
    while size > 0:
        at = 0
        while at < len(failed.played) - 1:
            moves = failed.played
            if not await attempt([*moves[:at], *moves[min(at + size, len(moves) - 1) :]]):
                at += size
        size = min(size // 2, len(failed.played) - 1)
    for at in range(len(failed.played)):
        moves = failed.played
        if at < len(moves) and moves[at].fault:
            await attempt([*moves[:at], replace(moves[at], fault=""), *moves[at + 1 :]])
    return failed


async def play_move(world: World, move: Move) -> None:
    """Play a step or a fault, and wait until the invariants hold. Raises Violation."""
    model = world.model
    world.random = Random(move.variant)
    world.terminal.note(str(move))
    old_halt = model.halt
    began = time.time()
    is_broken = model.tolerates_halt
    if move.name in PLAYABLE:
        await create_object(world)
        world.fault = DURING.get(move.fault)
        await PLAYABLE[move.name](world)
        fault = world.fault
        world.fault = None
        if fault is not None:  # the step had no command for it
            await fault(world, None, [])
    elif move.fault in OVERLAPPING:
        await overlap(world, move.name, move.fault)
    else:
        await BETWEEN[move.name](world, None, [])
    while world.lost:
        await replace_or_remove(world, world.lost.pop())
    is_broken = is_broken or model.may_need_repair
    await check(world)
    if move.name in PLAYABLE:
        world.absent = {name: steps - 1 for name, steps in world.absent.items()}
        await _catch_up(world, ends_halt=model.halt is old_halt)
    is_troubled = is_broken or bool(move.fault) or move.name not in PLAYABLE
    restarts_agents = is_broken or move.name in RESTARTING_STEPS  # a repair is a rollout too
    notifications.record_move(world, began, is_troubled=is_troubled, restarts_agents=restarts_agents)
    notifications.require_reports(world)
    if world.notifications.server and not notifications.live_senders(world):  # the destination may be lost too
        await notifications.add_destination(world)


async def _play_watched(world: World, move: Move, watchers: Sequence[Watcher]) -> None:
    async with AsyncExitStack() as contexts:
        for watcher in watchers:
            await contexts.enter_async_context(watcher(move))
        await play_move(world, move)
    await require_same_problems(world)


async def _finish(world: World) -> None:
    began = time.time()
    is_broken = world.model.tolerates_halt
    world.absent = dict.fromkeys(world.absent, 0)
    await _catch_up(world, ends_halt=True)
    notifications.record_move(world, began, is_troubled=is_broken, restarts_agents=is_broken)
    await notifications.require_ends(world)


async def _catch_up(world: World, *, ends_halt: bool) -> None:
    """Switch on the machines whose absence is over, and attend to a rollout that was left halted."""
    model = world.model
    due = [name for name, steps in world.absent.items() if steps <= 0]
    for name in due:
        world.terminal.note(f"  {name}: switched on")
        del world.absent[name]
        await world.hosts[name].power_on()
    if ends_halt and model.tolerates_halt:
        model.tolerates_halt = False
        model.may_need_repair = True
    if due or model.may_need_repair:
        await check(world)


def save_logs(world: World, directory: Path) -> None:
    """Copy the logs of all machines into a new directory."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(0o700, parents=True)  # the output of some commands is a kubeconfig
    for host in (*world.every_host, *world.guests, *world.neighbours):
        for part in ("log", "disk/var/log"):
            with suppress(OSError):
                shutil.copytree(host.machine.directory / part, directory / host.machine.name, dirs_exist_ok=True)


def _cpu_seconds(lab: Lab) -> float:
    """Read the CPU time of a lab from its cgroup, of version 2 or 1."""
    root = Path("/sys/fs/cgroup")
    name = lab.directory.name
    with suppress(OSError):
        return int((root / name / "cpu.stat").read_text().split()[1]) / 1e6
    with suppress(OSError):
        return int((root / "cpuacct" / name / "cpuacct.usage").read_text()) / 1e9
    return 0.0
