"""Waits until the invariants hold. Where the operator has left work undone, it follows the status' advice."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Iterator, Sequence

from kairos_testing.agents import REST
from kairos_testing.lifecycle.image_recovery import confirm_images, repair_images
from kairos_testing.lifecycle.invariants import problems_of
from kairos_testing.lifecycle.losses import confirm_losses
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.notifications import add_destination, asks_for_senders
from kairos_testing.lifecycle.observation import Observation
from kairos_testing.lifecycle.stateless_pods import create_pods
from kairos_testing.lifecycle.time_faults import DAY
from kairos_testing.lifecycle.volume_recovery import confirm_volumes, repair_volumes
from kairos_testing.lifecycle.world import POLL, World

STEADY = 2
"""Observations in a row that must agree. A higher value catches later relapses, and makes each step longer."""

MAX_REPAIRS = 3
"""Commands that the status may ask for, one after the other."""

STRANDED_AFTER = 120.0
"""Seconds for which a restored cluster waits for the offline node of a moved volume: see back-up-volumes.md."""

_TRACEBACK_LINES = 40
_ADVICE = re.compile(" -> |To fix it: ")
_COMMAND = re.compile(r"kairos [a-z](?:[\w+=/ -]|\.(?=\w))*")
_NO_REPAIRS = (
    "status",
    "doctor",
    "logs",
    "rollout status",
    "rollout resume",
    "node remove",
    "volume",
    "image",
    "notify",
    "admit",
    "backup download",
)
"""Commands that only show or save something, need a fixed cause or more input, or give up a machine that is off."""


async def check(world: World) -> None:
    """Wait until all invariants hold. Raises Violation if the cluster makes no progress, or takes too long."""
    model = world.model
    began = progressed = time.monotonic()
    history: list[list[str]] = []
    repairs = MAX_REPAIRS if model.may_need_repair else 0
    volume_repairs = MAX_REPAIRS
    has_chosen_senders = False
    while True:
        asked = time.monotonic()
        seen = await world.observe()
        problems = problems_of(model, seen)
        now = time.monotonic()
        if problems not in history:
            progressed = now
        history.append(problems)
        is_steady = history[-STEADY:] == [problems] * STEADY
        if is_steady and not problems:
            break
        is_idle = all(each["status"] != "running" for each in seen.rollouts)
        is_about_volumes = is_steady and any("the volume " in each for each in problems)
        if volume_repairs and is_about_volumes and is_idle and await repair_volumes(world):
            volume_repairs = volume_repairs - 1
            history = []
            began = time.monotonic()
        elif is_steady and any("the image " in each for each in problems) and await repair_images(world):
            history = []
            began = time.monotonic()
        elif is_steady and not has_chosen_senders and asks_for_senders(seen.complaints):
            world.terminal.note("  the status advises:")
            await add_destination(world)
            has_chosen_senders = True
            history = []
        elif is_steady and (name := await _forgotten_departure(world, seen)):
            del model.departures[name]
            await _follow(world, ["node", "remove", name])
            history = []
        elif repairs and is_steady and is_idle and (advice := next(advised_commands(seen.complaints), None)):
            await _follow(world, advice)
            repairs = repairs - 1
            history = []
            began = time.monotonic()
        elif problems and (now - progressed > _patience(world, seen) or now - began > world.longest_wait):
            raise Violation("\n".join(problems))
        await asyncio.sleep(min(max(world.pause, REST * (now - asked)), 5 * POLL))  # less often on a busy host
    confirm_losses(model, seen)
    confirm_volumes(world, seen)
    await confirm_images(world, seen)
    await create_pods(world)
    require_no_crash(world)
    _end_allowances(world)


def _end_allowances(world: World) -> None:
    """Forget what the last step has excused, so that the next check is strict again."""
    model = world.model
    model.may_need_repair = False
    model.is_just_restored = False
    model.recent.clear()
    model.checked_outputs = len(world.terminal.outputs)
    if not model.tolerates_halt:
        model.left_with = {name: each for name, each in model.left_with.items() if name in world.absent}
    for host in world.live:
        host.checked_starts = len(world.engine.starts(host.machine))


async def _forgotten_departure(world: World, seen: Observation) -> str:
    """Return a machine whose Node a restore has brought back after the ledger forgot its `kairos leave`, or "".

    It looks like one that has been offline for a day, so Kairos must advise its removal. The status names no
    command while several machines are offline, but the doctor does.
    """
    for name, left_at in world.model.departures.items() if world.model.is_just_restored else ():
        is_forgotten = name not in world.hosts and time.monotonic() - left_at > DAY
        if is_forgotten and any(each["name"] == name and not each["alive"] for each in seen.members):
            advice = [await world.terminal.read("doctor")] if world.absent or len(world.model.departures) > 1 else []
            if any(f"kairos node remove {name}" in each for each in (*seen.complaints, *advice)):
                return name
    return ""


def _patience(world: World, seen: Observation) -> float:
    """Return the seconds for which the problems may stay the same."""
    is_withdrawn = not isinstance(seen.api, str) and bool(world.model.contents.claims - seen.volumes.keys())
    return world.patience + (STRANDED_AFTER if is_withdrawn and world.absent else 0)


def require_no_crash(world: World) -> None:
    """Raise Violation if an agent has logged a traceback, even if it has recovered."""
    for host in world.every_host:
        before, has_crashed, after = host.new_log().partition("Traceback (most recent call last)")
        if has_crashed:
            lines = [*before.rstrip().splitlines()[-1:], *after.splitlines()[1:_TRACEBACK_LINES]]
            raise Violation("\n".join([f"the agent of {host.machine.name} has logged a traceback:", *lines]))


def advised_commands(complaints: Sequence[str]) -> Iterator[list[str]]:
    """Yield the arguments of each command in a status that could repair something."""
    for complaint in complaints:
        for found in _COMMAND.findall(_ADVICE.split(complaint, maxsplit=1)[-1]):
            if not found.removeprefix("kairos ").startswith(_NO_REPAIRS):
                yield found.split()[1:]


async def _follow(world: World, words: list[str]) -> None:
    world.terminal.note("  the status advises:")
    if words[:2] == ["upgrade", "kubernetes"]:  # the lab has no internet
        words = [*words, "--from", world.release(words[2])]
    if "--yes" not in words and "--yes" in await world.terminal.read(*words, "--help"):
        words = [*words, "--yes"]
    await world.terminal.run(*words)
