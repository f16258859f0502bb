"""Plays the moves of a seed in virtual time."""

from __future__ import annotations

import os
import shutil
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.runner import Result, play_in
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.world import World
from kairos_testing.virtual import VirtualRunner

if TYPE_CHECKING:
    from kairos_testing.virtual.lab import VirtualLab

NEEDS_A_KERNEL = ("backup-test",)
"""The steps that only a real lab can play."""

LOGS = "failure"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Life:
    moves: Sequence[Move]
    conditions: Sequence[str]
    has_neighbour: bool
    is_verbose: bool


def play_virtual(  # noqa: PLR0913 - keyword options
    runner: VirtualRunner,
    seed: int,
    moves: Sequence[Move],
    *,
    timing: int = 0,
    logs: Path | None = None,
    is_verbose: bool = False,
    has_neighbour: bool = False,
    conditions: Sequence[str] = (),
) -> Result:
    """Like `play`, without root. Another `timing` gives the same moves other delays and keys. Raises LabError."""
    life = _Life(moves=moves, conditions=conditions, has_neighbour=has_neighbour, is_verbose=is_verbose)
    result = run_life(runner, _live, (seed, life), timing=timing, logs=logs)
    return replace(result, options=virtual_options(timing, is_alone=not has_neighbour))


def run_life(
    runner: VirtualRunner,
    scenario: Callable[..., Awaitable[Result]],
    arguments: tuple[int, *tuple[object, ...]],
    *,
    timing: int,
    logs: Path | None,
) -> Result:
    """Run a scenario, whose first argument is its seed, and which saves the logs of a failure in `LOGS`."""
    with TemporaryDirectory() as scratch:
        keep = Path(scratch) if logs else None
        run = runner.run(scenario, *arguments, seed=arguments[0] + (timing << 32), keep=keep)
        if logs and run.result.failure:
            shutil.rmtree(logs, ignore_errors=True)
            shutil.copytree(Path(scratch, LOGS), logs)
    return replace(run.result, cpu=run.cpu, trace=run.trace, options=virtual_options(timing))


def virtual_options(timing: int, *, is_alone: bool = False) -> str:
    """Return the options that repeat a virtual run, for `Result.options`."""
    options = f"--virtual --timing {timing} " if timing else "--virtual "
    return f"{options}--no-neighbour " if is_alone else options


async def new_world(lab: VirtualLab, seed: int, *, is_verbose: bool) -> World:
    """Return a world with a laptop, in a scenario of the virtual lab."""
    from kairos_testing.virtual.programs import RESTIC

    def report(line: str) -> None:
        if is_verbose:
            os.write(1, f"seed {seed}: {line}\n".encode())  # not with `print`, which is part of the trace

    world = World(lab, Host(await lab.add("laptop"), "bridge"), FakeK3s(), report)
    world.restic = RESTIC
    world.settings["vpn"] = {"create": False}
    return world


async def _live(lab: VirtualLab, seed: int, life: _Life) -> Result:
    world = await new_world(lab, seed, is_verbose=life.is_verbose)
    logs = lab.directory / LOGS
    return await play_in(world, seed, life.moves, logs, has_neighbour=life.has_neighbour, conditions=life.conditions)
