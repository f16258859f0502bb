"""Steps that take and restore backups."""

from __future__ import annotations

import json
from collections.abc import Sequence

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.model import Backup, Retention, Violation
from kairos_testing.lifecycle.steps.objects import create_object
from kairos_testing.lifecycle.world import World


async def back_up(world: World, *options: str) -> None:
    """The operator takes a backup, and downloads it."""
    output = await perform(world, "backup", "create", "--json", *options)
    name = json.JSONDecoder().raw_decode(output, output.index("{"))[0]["id"]
    file = world.new_path("backup.age")

    async def is_downloaded() -> bool:  # a machine that holds it may still be starting after a fault
        return not (await world.terminal.attempt("backup", "download", name, "--output", str(file))).code

    await world.until("the backup is downloaded", is_downloaded)
    world.model.backups.append(Backup(id=name, file=file, contents=world.model.contents))


async def prove(world: World) -> None:
    """The operator tests a backup of the running version, by its file. The cluster must not notice."""
    version = world.model.definition.version
    if not any(each.contents.definition.version == version for each in world.model.backups):
        with world.without_fault():
            await back_up(world)
    backup = world.random.choice([each for each in world.model.backups if each.contents.definition.version == version])
    await perform(world, "backup", "test", str(backup.file), seconds=4)


async def restore_in_place(world: World) -> None:
    """A running cluster goes back to a backup."""
    backup = await _any_backup(world)
    if world.random.random() < 0.3:
        await world.refuse("restore", world.random.choice(["--yes", "0badc0de"]), "--yes")
    masters = await world.masters()
    await restore(world, backup, world.random.choice(masters), former=masters)


async def restore_elsewhere(world: World) -> None:
    """The masters are lost, and a backup is restored on a worker or a reinstalled master. The others may return."""
    backup = await _any_backup(world)
    masters = await world.masters()
    variant = world.random.choice(["they return", "they are dead", "one is reinstalled"])
    [target] = masters[:1] if variant == "one is reinstalled" else await membership.ensure_workers(world, 1)
    await membership.lose(world, *masters, loses_disk=variant != "they return")
    if variant == "one is reinstalled":
        version = world.model.version_after(backup)
        can_fetch = version in (world.model.definition.version, *world.model.sent)  # the lab has no downloads
        if world.engine.is_kept_by_cluster and not world.live:
            can_fetch = False  # all machines were masters, so none is left that has the release
        is_first = world.random.random() < 0.5
        await membership.install(world, target, version="" if can_fetch else version, is_first=is_first)
    await restore(world, backup, target)
    if variant == "they return":
        world.terminal.note(f"  {', '.join(host.name for host in masters)}: switched on")
        for host in masters:
            await host.power_on()
    else:
        await clear_away(world, masters)


async def restore_on_new_machines(world: World) -> None:
    """All machines are lost, and perhaps the laptop. Two new ones, with old or new names, get a downloaded backup."""
    backup = await _any_backup(world)
    lost = list(world.hosts.values())
    await restore(world, backup, await start_again(world, backup), "--force")
    await clear_away(world, lost)


async def start_again(world: World, backup: Backup) -> Host:
    """Lose all machines, and perhaps the laptop. Install two for the restore of a backup, and return the first."""
    lost = list(world.hosts.values())
    await membership.switch_off(world, *lost, loses_disk=True)
    world.absent.clear()
    world.model.sent.clear()
    world.model.retention = Retention()  # no machine is left that knows it
    is_laptop_lost = world.random.random() < 0.5
    is_ledger_lost = is_laptop_lost and not world.shares_token
    if is_ledger_lost:
        world.model.revoked_colleagues.clear()
    if is_laptop_lost:
        world.terminal.note("  the laptop is lost too")
        await membership.set_up_laptop(world)
    reused = lost[:2] if world.random.random() < 0.5 else []
    first, second = [*reused, *[await membership.new_host(world) for _ in range(2 - len(reused))]]
    version = world.model.version_after(backup)  # no machine is left that could send its files
    await membership.install(world, first, version=version, is_first=True)
    await membership.install(world, second, version=version)
    if is_ledger_lost:  # nobody knows of the old cluster, so they form an empty one
        await until_formed(world, [first, second])
    return first


async def until_formed(world: World, hosts: Sequence[Host]) -> None:
    """Wait until new machines are ready in an empty cluster, which does not have the expected settings yet.

    They cannot use an external database without the old tokens, so with one they must advise a restore.
    """

    async def is_formed() -> bool:
        rows = await world.members()
        if world.model.database:
            return len(rows) == len(hosts) and any("kairos restore" in each["message"] for each in rows)
        return [each["state"] for each in rows] == ["ready"] * len(hosts)

    await world.until("the new machines are ready", is_formed)
    for host in hosts:
        host.checked_starts = len(world.engine.starts(host.machine))


async def restore(world: World, backup: Backup, target: Host, *options: str, former: Sequence[Host] = ()) -> None:
    """Restore a backup by its id if a machine still has it, or else from its file. The `former` masters are online."""
    has_fault = world.fault is not None
    listing = json.loads(await world.terminal.read("backup", "list", "--json") or "[]")
    listed = {each["id"] for each in listing if each["copies"]}
    source = backup.id if backup.id in listed and world.random.random() < 0.7 else str(backup.file)
    await perform(world, "restore", source, "--to", target.name, "--yes", *options, seconds=5, needs=[target])
    await require_restored(world, backup, target, *await returning_masters(world, former, target, has_fault=has_fault))


async def returning_masters(
    world: World, former: Sequence[Host], target: Host, *, has_fault: bool = False
) -> list[Host]:
    """Return the `former` masters that a restore on one of them must have kept.

    After a fault, the command may have been repeated while one of them was off.
    """
    others = sorted((each for each in former if each is not target and each.is_on), key=lambda each: each.name)
    if others and has_fault and len(await world.masters()) == 1:
        return []
    return others if world.model.database else others[: len(others) - len(others) % 2]


async def require_restored(world: World, backup: Backup, target: Host, *further: Host) -> None:
    """Record a restore, and wait until the machines are online, with exactly these masters. Raises Violation."""
    world.model.restore(backup.contents)
    world.api.forget_kubeconfig()  # as the command advises

    async def have_returned() -> bool:  # a fault may have struck as the command ended
        states = {each["name"]: each["state"] for each in await world.members() if each["alive"]}
        return states.keys() >= {host.name for host in world.live} and states[target.name] == "ready"

    await world.until("the machines are online", have_returned)
    await require_masters(world, [target, *further])


async def require_masters(world: World, expected: list[Host]) -> None:
    """Raise Violation unless exactly these machines become the live masters."""
    names = sorted(host.name for host in expected)

    async def is_so() -> bool:
        rows = [each for each in await world.members() if each["alive"]]  # a lost master may have a live namesake
        alive = {each["name"] for each in rows if (each["role"] or "").startswith("master")}
        return sorted(host.name for host in await world.masters() if host.is_on and host.name in alive) == names

    await world.until(f"the masters are {', '.join(names)}", is_so)


async def _any_backup(world: World) -> Backup:
    """Return a backup whose version of Kubernetes the machines can get. Take one if there is none."""
    if usable := [each for each in world.model.backups if world.can_return_to(world.model.version_after(each))]:
        return world.random.choice(usable)
    with world.without_fault():
        await back_up(world)
    await create_object(world)
    return world.model.backups[-1]


async def clear_away(world: World, lost: list[Host]) -> None:
    """Let reinstalled machines take over, and remove the lost ones that the cluster still waits for."""
    dead = {each["name"] for each in await world.members() if not each["alive"]}
    for host in lost:
        if host.is_on and host.name in dead:
            await membership.take_over(world, host)
        elif host.name in dead:
            await membership.remove(world, host)
        elif not host.is_on:
            removal = await world.laptop.get("machines", host.name, "removal")
            if removal is not None and removal["state"] == "present":
                raise Violation(f"the status omits {host.name}, which is still a member")
            await membership.forget(world, host)
