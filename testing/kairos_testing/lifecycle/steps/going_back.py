"""Steps that apply a setting whose earlier value would delete something, and then return to that value."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import cast

import yaml

from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.commands import roll_out
from kairos_testing.lifecycle.kubernetes_api import DEPLOYED_PREFIX, OBJECTS, ApiUnavailable
from kairos_testing.lifecycle.membership import CATCHING_UP
from kairos_testing.lifecycle.model import Backup, Retention
from kairos_testing.lifecycle.notifications import watch_for
from kairos_testing.lifecycle.reporting import LOSS_TIME
from kairos_testing.lifecycle.steps import backups, rollouts
from kairos_testing.lifecycle.world import World
from kairos_testing.lifecycle.years import DAY
lazy from kairos_testing.virtual.lab import VirtualLab

MANIFEST = "/var/lib/rancher/k3s/server/manifests/applications.yaml"

HALF_DAYS = 30
"""Each brings a scheduled backup. Together they are more than the default retention keeps."""

_TURN = 18.0
"""The usual seconds for a machine's turn, over which faults are spread."""


async def retention(world: World) -> None:
    """The operator raises `p2p.retention`. Weeks later comes an earlier backup, a reset, an undo, or a lower number."""
    with world.without_fault():
        earlier = await raise_retention(world)
    way = world.random.choice(["restore", "reset", "undo", "unset"])
    if way == "restore":
        masters = await world.masters()
        await backups.restore(world, earlier, world.random.choice(masters), former=masters)
    elif way == "reset":
        await rollouts.complete(world, await rollouts.settings_change(world, roles=("reset",)))
    elif way == "undo":
        await _roll_out(world, "rollout", "undo", "settings")
    else:
        await _roll_out(world, "apply", "--unset", "p2p.retention")


async def raise_retention(world: World) -> Backup:
    """Let backups collect that only a higher retention keeps. Return one from before it was raised."""
    model = world.model
    await backups.back_up(world)
    earlier = model.backups[-1]
    raised = Retention(hourly=2 * HALF_DAYS, daily=model.retention.daily + HALF_DAYS)
    settings = {"p2p": {"retention": {"hourly": raised.hourly, "daily": raised.daily}}}
    await _roll_out(world, "apply", rollouts.settings_file(world, settings))
    model.retention = raised
    await check(world)
    if world.lab.is_virtual:
        world.terminal.note(f"  {HALF_DAYS // 2} days pass")
        await watch_for(world, LOSS_TIME if world.absent else 0)
        await cast("VirtualLab", world.lab).pass_time(HALF_DAYS * DAY / 2, jump=DAY / 2)
        await asyncio.sleep(CATCHING_UP)
        await check(world)
    return earlier


async def manifest(world: World) -> None:
    """A manifest in `p2p.files` gets another object. It then stays, is undone or removed, or loses an object."""
    model = world.model
    with world.without_fault():
        await extend_manifest(world)
    way = world.random.choice(["stay", "undo", "unset", "shrink"])
    if way == "undo":
        await _roll_out(world, "rollout", "undo", "settings")
        model.define(replace(model.definition, has_manifest=False))
    elif way == "unset":
        await rollouts.complete(world, removal_of_manifest(world))
    elif way == "shrink":
        names = sorted(model.contents.deployed)
        names.remove(world.random.choice(names))
        await _roll_out(world, "apply", _file_with(world, [*names, _new_name(world)]), "--role", "master")


async def extend_manifest(world: World) -> None:
    """Add an object to the manifest. Its first text is a file that the owner has copied to the masters."""
    model = world.model
    names = sorted(model.contents.deployed)
    files = [host.machine.path(MANIFEST) for host in await world.masters() if host.is_on]
    if not names and not any(each.exists() for each in files):
        names = [_new_name(world)]
        world.terminal.note(f"  a manifest with {names[0]} is copied to the masters")
        for file in files:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(_text(names))
    names.append(_new_name(world))
    words = ("apply", _file_with(world, names), "--role", "master", "--yes")
    await rollouts.complete(world, rollouts.Change("settings", words, replace(model.definition, has_manifest=True)))

    async def are_deployed() -> bool:
        with suppress(ApiUnavailable):
            return {each["metadata"]["name"] for each in (await world.api.ask("GET", OBJECTS))["items"]} >= {*names}
        return False

    await world.until("the manifest is deployed", are_deployed)
    model.contents = replace(model.contents, deployed=frozenset(names))
    await check(world)


def removal_of_manifest(world: World) -> rollouts.Change:
    words = ("apply", "--unset", f"p2p.files.{MANIFEST}", "--role", "master", "--yes")
    return rollouts.Change("settings", words, replace(world.model.definition, has_manifest=False))


async def _roll_out(world: World, *words: str) -> None:
    """Change settings that the model's definition lacks, so that no later step may undo them."""
    await roll_out(world, "settings", *words, "--yes", seconds=_TURN * len(world.live))
    world.model.undoable.pop("settings", None)


def _new_name(world: World) -> str:
    return f"{DEPLOYED_PREFIX}{world.number()}"


def _file_with(world: World, names: list[str]) -> str:
    return rollouts.settings_file(world, {"p2p": {"files": [{"path": MANIFEST, "content": _text(names)}]}})


def _text(names: list[str]) -> str:
    return yaml.safe_dump_all({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": each}} for each in names)
