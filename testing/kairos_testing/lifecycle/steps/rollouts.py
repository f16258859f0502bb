"""Steps that start, interrupt and undo rollouts."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from functools import partial

import yaml

from kairos_testing.lifecycle.adapter import Sections, minor_of
from kairos_testing.lifecycle.archives import build_name, write_archive
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.commands import attempt, perform, roll_out
from kairos_testing.lifecycle.membership import ensure_workers
from kairos_testing.lifecycle.model import Database, Definition, Halt, Violation
from kairos_testing.lifecycle.observation import Row
from kairos_testing.lifecycle.world import World

_TURN = {"kubernetes": 6.0, "settings": 18.0}
"""The usual seconds for a machine's turn, over which faults are spread."""

_BAD_FOR_AGENTS: tuple[Sections, ...] = ({"p2p": {"no_such_key": 1}}, {"p2p": {"transport": {"listen": ["192.0.2.1"]}}})


@dataclass(frozen=True, slots=True)
class Change:
    """A command that starts a rollout, and the definition when that is complete."""

    kind: str
    words: tuple[str, ...]
    result: Definition


async def upgrade_kubernetes(world: World) -> None:
    """Kubernetes is upgraded to the next patch or minor version."""
    change = upgrade_change(world, is_minor=world.random.random() < 0.5)
    if world.random.random() < 0.3:
        too_new = f"v1.{minor_of(world.model.definition.version) + 2}.0"
        await world.refuse("upgrade", "kubernetes", too_new, *change.words[3:])
    await complete(world, change)


async def upgrade_kairos(world: World) -> None:
    """Services get a new build, and a worker may reboot. Other agents restart in turn, as in an upgrade with pip."""
    if world.model.build:
        build = build_name(world.number())
        archive = write_archive(world.new_path("release"), build)
        await roll_out(world, "agent", "upgrade", "agent", str(archive), "--yes", seconds=_TURN["settings"] * 2)
        world.model.build = build
        if world.random.random() < 0.5:
            await _reboot_after_updates(world)
        return
    if world.random.random() < 0.5:
        await roll_out(world, "restart", "restart", *(host.name for host in world.live), "--yes", seconds=8)
        return
    for host in world.live:
        world.terminal.note(f"  {host.name}: the agent restarts")
        await host.restart_agent()
        await world.until(f"the agent of {host.name} answers", partial(host.get, "status"))


async def _reboot_after_updates(world: World) -> None:
    """A worker's updates ask for a reboot, and only that machine gets one."""
    await ensure_workers(world, 1)
    host = world.random.choice(await world.workers())
    words = ("restart", "--reboot", "--needed", "--yes")
    marker = host.machine.path("/run/reboot-required")
    marker.touch()
    world.terminal.note(f"  {host.name}: an update asks for a reboot")

    async def is_reported() -> bool:
        return f"Reboot: needed on {host.name} " in (await world.terminal.attempt("status")).text

    async def has_shut_down() -> bool:
        return not await asyncio.to_thread(marker.exists)

    await world.until("the status asks for the reboot", is_reported)
    await world.terminal.run(*words, "--no-wait")
    await world.until(f"{host.name} has shut down", has_shut_down)
    await host.power_off()
    await host.power_on()
    rollout = await _until_resting(world, "restart")
    if rollout["status"] != "complete" or [row["name"] for row in rollout["machines"]] != [host.name]:
        raise Violation(f"the reboot of {host.name} has ended as {rollout}")
    if "No machine" not in await world.terminal.run(*words):
        raise Violation(f"{host.name} was rebooted twice for one update")


async def apply(world: World) -> None:
    """A setting is applied to all machines or to one role, or all but those of the outside copy are removed."""
    await complete(world, await settings_change(world))


async def apply_bad(world: World) -> None:
    """A bad setting is refused, or its rollout halts. The operator may leave it so until after the next step."""
    model = world.model
    settings = world.random.choice([*_BAD_FOR_AGENTS, *world.engine.bad_settings(world.lab.directory)])
    before = await world.fingerprint()
    last = await world.rollout("settings")
    is_disturbed = world.fault is not None
    outcome = await attempt(world, "apply", settings_file(world, settings), "--yes", seconds=6)
    rollout = await world.rollout("settings")
    if not outcome.code:
        await check(world)  # it names the damage, if there is any
        raise Violation(f"`{outcome.line}` reports success for {settings}")
    if rollout is None or (last and rollout["id"] == last["id"]):
        if not is_disturbed:
            await world.require_unchanged(before, outcome.line)
        return
    rollout = await _until_resting(world, "settings")
    failed = frozenset(row["name"] for row in rollout["machines"] if row["step"] == "failed")
    model.halt = Halt(id=rollout["id"], failed=failed)
    model.undoable.pop("settings", None)
    model.tolerates_halt = world.random.random() < 0.7
    model.may_need_repair = True


async def interrupt(world: World) -> None:
    """A rollout is paused or aborted in its first turn. It is then resumed, undone, or left as it is."""
    await ensure_workers(world, 1)
    is_upgrade = world.random.random() < 0.5
    change = upgrade_change(world, is_minor=False) if is_upgrade else await settings_change(world, roles=("",))
    if (
        minor_of(change.result.version) != minor_of(world.model.definition.version)
        or change.result == world.model.definition
    ):
        change = await settings_change(world, roles=("",))  # the engine has no patch version
    kind = change.kind
    ending = world.random.choice(["resume", "abort", "abort at once", "undo"])
    await world.terminal.run(*change.words, "--no-wait")

    async def has_begun() -> bool:
        rollout = await world.rollout(kind)
        return rollout is not None and any(row["step"] in ("applying", "done") for row in rollout["machines"])

    await world.until("a turn has begun", has_begun)
    await world.terminal.run("rollout", "abort" if ending == "abort at once" else "pause", kind)
    rollout = await _until_resting(world, kind)
    if ending == "resume" or rollout["has_completed"]:
        await perform(world, "rollout", "resume", kind, seconds=_TURN[kind])
        record_change(world, change)
        return
    world.model.undoable.pop(kind, None)
    if ending == "undo":
        await world.terminal.run("rollout", "abort", kind)
        await roll_out(world, kind, "rollout", "undo", kind, "--yes", seconds=_TURN[kind])
        return
    if ending == "abort":
        await perform(world, "rollout", "abort", kind)
    world.model.may_need_repair = True

    async def steps() -> set[str]:
        rollout = await world.rollout(kind)
        return {row["step"] for row in rollout["machines"]} if rollout else set()

    async def has_finished() -> bool:
        return (await steps()).isdisjoint(("applying", "reverting"))

    await world.until("the turn has ended", has_finished)  # until then, a slow machine may seem to need no repair
    if kind == "kubernetes" and "done" in await steps():  # once a master has the new version, the way leads forward
        world.model.define(change.result)


async def undo(world: World) -> None:
    """The last upgrade or change of settings is undone. For a minor version, that restores the backup before it."""
    model = world.model
    fault = world.fault
    world.fault = None
    while True:
        if (before := model.undoable.get("kubernetes")) and not world.can_return_to(before.definition.version):
            del model.undoable["kubernetes"]
        if model.undoable:
            break
        upgrade = upgrade_change(world, is_minor=world.random.random() < 0.6)
        await complete(world, await settings_change(world) if upgrade.result == model.definition else upgrade)
        await check(world)
    world.fault = fault
    kind = world.random.choice(sorted(model.undoable))
    before = model.undoable.pop(kind)
    is_minor = kind == "kubernetes" and minor_of(before.definition.version) != minor_of(model.definition.version)
    restore_dump = partial(_restore_dump, world, model.database) if is_minor and model.database else None
    if restore_dump:
        await world.refuse("rollout", "undo", "kubernetes", "--yes")
        await restore_dump()
    seconds = _TURN[kind] * len(world.live)
    await roll_out(world, kind, "rollout", "undo", kind, "--yes", seconds=seconds, prepare_again=restore_dump)
    if kind == "settings":
        model.define(replace(before.definition, version=model.definition.version))
    elif is_minor:
        model.restore(before, with_dump=True)
    else:
        model.define(replace(model.definition, version=before.definition.version))


async def _restore_dump(world: World, database: Database) -> None:
    """Do what the undo of a minor version asks a script to do first."""
    for master in await world.masters():
        (await world.terminal.attempt("engine", "stop", on=master)).require_success()
    world.terminal.note("  the dump of the database is restored")
    database.file.write_bytes(database.dump)


def upgrade_change(world: World, *, is_minor: bool) -> Change:
    definition = world.model.definition
    version = world.engine.next_version(definition.version, is_minor=is_minor)
    words = ("upgrade", "kubernetes", version, "--from", world.release(version), "--yes")
    return Change("kubernetes", words, replace(definition, version=version))


async def settings_change(world: World, roles: tuple[str, ...] = ("", "master", "worker", "reset")) -> Change:
    definition = world.model.definition
    role = world.random.choice(roles)
    count = 110 + world.number()
    if role == "reset" and definition != (plain := Definition(version=definition.version, mirror=definition.mirror)):
        return Change("settings", ("apply", "--reset", "--yes"), plain)
    if role == "worker":
        await ensure_workers(world, 1)
    if role != "worker":
        definition = replace(definition, master_pods=count)
    if role != "master":
        definition = replace(definition, worker_pods=count)
    selection = ("--role", role) if role in ("master", "worker") else ()
    file = settings_file(world, world.engine.max_pods_settings(count))
    return Change("settings", ("apply", file, *selection, "--yes"), definition)


def settings_file(world: World, settings: Sections) -> str:
    file = world.new_path("change.yaml")
    file.write_text(yaml.safe_dump(dict(settings), default_flow_style=True, width=1000))
    world.terminal.note(f"  {file.name}: {file.read_text().strip()}")
    return str(file)


async def complete(world: World, change: Change) -> None:
    await roll_out(world, change.kind, *change.words, seconds=_TURN[change.kind] * len(world.live))
    record_change(world, change)


def record_change(world: World, change: Change) -> None:
    model = world.model
    if change.result == model.definition:
        model.undoable.pop(change.kind, None)
    else:
        model.undoable[change.kind] = model.contents
    if change.kind == "kubernetes":
        model.sent.add(change.result.version)
        if model.database:
            model.database.dump = model.database.file.read_bytes()
    model.define(change.result)


async def _until_resting(world: World, kind: str) -> Row:
    await world.terminal.attempt("rollout", "status", kind, "--watch")

    async def resting() -> Row | None:
        rollout = await world.rollout(kind)
        return rollout if rollout and rollout["status"] != "running" else None

    return await world.until("the turn has ended", resting)
