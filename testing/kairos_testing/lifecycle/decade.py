"""Tells ten years of a cluster that uses every feature of virtual time, and outlives all that it began with.

It has three masters, a volume, an image, HTTPS, an outside copy, notifications, applied settings and a colleague.
`years.DECADE` is its calendar. At the end a machine joins, and the cluster is restored and rebuilt.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import yaml

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.ageing import Sample, examine, play_moves, stay_away, table_of
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.runner import Result, play_in
from kairos_testing.lifecycle.steps import applications
from kairos_testing.lifecycle.virtual import LOGS, new_world, run_life
from kairos_testing.lifecycle.world import World
from kairos_testing.lifecycle.years import DAY, DECADE, NEW_IMAGE, Period
from kairos_testing.virtual import VirtualRunner

if TYPE_CHECKING:
    from kairos_testing.virtual.lab import VirtualLab

_BEGINNING = ("access", NEW_IMAGE, "volume-backup", "apply", "mirror")
_END = ("restore-in-place", "grow", "rebuild")
_COLLEAGUE = "colleague-of-the-decade"


def live_a_decade(runner: VirtualRunner, seed: int, *, logs: Path | None = None, is_verbose: bool = False) -> Result:
    """Like `ageing.age`, for this story. Raises LabError."""
    return run_life(runner, _life, (seed, DECADE, is_verbose), timing=0, logs=logs)


async def _life(lab: VirtualLab, seed: int, calendar: Sequence[Period], is_verbose: bool) -> Result:
    world = await new_world(lab, seed, is_verbose=is_verbose)
    samples: list[Sample] = []
    story = partial(_live, world, lab, calendar, samples)
    result = await play_in(world, seed, (), lab.directory / LOGS, then=story, conditions=["three-masters"])
    return replace(result, summary=table_of(samples))


async def _live(world: World, lab: VirtualLab, calendar: Sequence[Period], samples: list[Sample]) -> None:
    await play_moves(world, _BEGINNING)
    seconds = 0.0
    for period in calendar:
        await stay_away(world, lab, period)
        seconds += period.seconds
        world.terminal.note(f"day {seconds / DAY:.0f}")
        await check(world)
        samples.append(await examine(world, period, seconds))
        await _visit(world, period)
    await membership.install(world, await membership.new_host(world))
    await check(world)
    await play_moves(world, _END)
    for name in await applications.published(world):
        await applications.trusted_certificate(world, name)
    await _require_clean_status(world)
    await _require_notice_of_authorities(world)  # a rebuild keeps them


async def _visit(world: World, period: Period) -> None:
    """Play a year's moves. The colleague's kubeconfig must still name a master, unless a command has warned of it."""
    server = await _give_kubeconfig(world)
    first = len(world.terminal.outputs)
    await play_moves(world, period.moves)
    masters = await world.masters()
    if len(masters) != 3:
        raise Violation(f"the masters are {', '.join(host.name for host in masters)}, but there were three")
    if server not in {str(host.machine.ipv4) for host in masters}:
        if not any(_COLLEAGUE in each for each in world.terminal.outputs[first:]):
            raise Violation(f"the kubeconfig of {_COLLEAGUE} names {server}, which is gone, and no command has said so")
        await _give_kubeconfig(world)


async def _give_kubeconfig(world: World) -> str | None:
    """Give the colleague a new kubeconfig, and return the address of its server."""
    world.terminal.note(f"  {_COLLEAGUE} gets a kubeconfig")
    text = await world.terminal.read("get-kubeconfig", "--user", _COLLEAGUE, "--ttl", "365d")
    if not text:
        raise Violation(f"`kairos get-kubeconfig --user {_COLLEAGUE}` fails")
    contents = world.model.contents
    world.model.contents = replace(contents, colleagues=contents.colleagues | {_COLLEAGUE})
    return urlsplit(str(yaml.safe_load(text)["clusters"][0]["cluster"]["server"])).hostname


async def _require_notice_of_authorities(world: World) -> None:
    """The CAs of Kubernetes last ten years. In the last one, the doctor must say so."""

    async def is_noticed() -> bool:
        return "the cluster's CA certificates" in await world.terminal.read("doctor")

    await world.until("the doctor says that the CAs of Kubernetes expire", is_noticed)


async def _require_clean_status(world: World) -> None:
    await world.terminal.run("status")
    if findings := json.loads(await world.terminal.read("status", "--json"))["findings"]:
        raise Violation(f"the status is not clean: {findings}")
