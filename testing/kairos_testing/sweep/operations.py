"""The operations that are swept. Each function prepares a new cluster, and returns the command with its meaning.

To add one, write such a function and name it in `OPERATIONS`.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial

from kairos_testing.agents import SOCKET
from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.kubernetes_api import OBJECTS
from kairos_testing.lifecycle.model import Backup
from kairos_testing.lifecycle.notifications import start_notifications
from kairos_testing.lifecycle.steps import addresses, backups, going_back, operator_key, rebuilds, rollouts, volumes
from kairos_testing.lifecycle.steps.objects import create_object
from kairos_testing.lifecycle.world import World


async def _nothing() -> None:
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """A command, and how to tell what has become of it.

    `has_happened` looks only at its main effect. If that is there, `require_rest` records it in the model, and raises
    Violation unless all else that the command promises is there too.
    """

    words: Sequence[str]
    has_happened: Callable[[], Awaitable[bool]]
    require_rest: Callable[[], Awaitable[None]] = _nothing
    target: Host | None = None  # the machine that it is about
    is_idempotent: bool = True  # once it is complete, the same command has nothing to do
    needs_backup: bool = True  # one that is taken right before it, in case that the master is lost
    is_repair: bool = False  # the invariants do not hold before it
    has_client: bool = False  # it moves the database while the API is in use


async def _form(world: World, *, masters: int = 1, workers: int = 1) -> tuple[list[Host], list[Host]]:
    """Return the masters and workers of a new cluster that has an object."""
    world.first_masters = masters
    await membership.form_cluster(world)
    await check(world)
    await membership.ensure_workers(world, workers)
    await create_object(world)
    return await world.masters(), await world.workers()


async def _has_object(world: World, name: str) -> bool:
    listing = await world.api.ask("GET", OBJECTS)
    return any(each["metadata"]["name"] == name for each in listing["items"])


async def _new_object(world: World) -> Callable[[], Awaitable[bool]]:
    """Create an object, and return a function that tells if it is gone."""
    earlier = world.model.contents.objects
    await create_object(world)
    [name] = world.model.contents.objects - earlier

    async def is_gone() -> bool:
        return not await _has_object(world, name)

    return is_gone


async def restore(world: World) -> Operation:
    """A running cluster goes back to a backup."""
    [master], _ = await _form(world)
    return await _restoring(world, master)


async def restore_elsewhere(world: World) -> Operation:
    """The only master is lost, and its backup is restored on a worker."""
    [master], workers = await _form(world, workers=2)
    operation = await _restoring(world, workers[0])
    await membership.switch_off(world, master, loses_disk=True)
    return replace(operation, is_repair=True)


async def restore_retention(world: World) -> Operation:
    """A cluster goes back to a backup from before its retention was raised, and keeps the later backups."""
    [master], _ = await _form(world)
    return await _restoring(world, master, await going_back.raise_retention(world))


async def change_addresses(world: World) -> Operation:
    """Three masters have got other addresses, so etcd starts again from the data of one."""
    await _form(world, masters=3, workers=0)
    await backups.back_up(world)
    await addresses.move_masters(world)
    return Operation(words=addresses.RESTORE, has_happened=world.has_ready_master, needs_backup=False, is_repair=True)


async def _restoring(world: World, target: Host, backup: Backup | None = None) -> Operation:
    await backups.back_up(world)
    backup = backup or world.model.backups[-1]

    async def record() -> None:
        world.model.restore(backup.contents)
        if target.is_on:
            await backups.require_masters(world, [target])

    return Operation(
        words=("restore", backup.id, "--to", target.name, "--yes"),
        has_happened=await _new_object(world),
        require_rest=record,
        target=target,
        is_idempotent=False,
        needs_backup=False,
    )


async def rebuild(world: World) -> Operation:
    """All is lost, and new machines get the objects, a volume, the notifications and the outside copy back."""
    await _form(world)
    await start_notifications(world)
    copy = await rebuilds.fill_copy(world)
    masters = await rebuilds.start_in_new_network(world, copy)
    began = time.time()

    async def require_rebuilt() -> None:
        expected = masters if masters[0].is_on else await world.masters()
        await rebuilds.require_rebuilt(world, copy, expected, since=began)

    return Operation(
        words=copy.command(masters[0]),
        has_happened=partial(_has_object, world, min(copy.backup.contents.objects)),
        require_rest=require_rebuilt,
        target=masters[0],
        needs_backup=False,
        is_repair=True,
    )


async def move_master(world: World) -> Operation:
    """The only master moves to a worker."""
    _, [target] = await _form(world)

    async def has_moved() -> bool:
        return target in await world.masters()

    return Operation(
        words=("cluster", "move-master", target.name, "--yes"),
        has_happened=has_moved,
        require_rest=partial(backups.require_masters, world, [target]),
        target=target,
        has_client=True,
    )


async def grow(world: World) -> Operation:
    """One master with SQLite becomes three with etcd."""
    masters, workers = await _form(world, workers=2)

    async def has_grown() -> bool:
        return len(await world.masters()) > 1

    async def require_three() -> None:
        if all(host.is_on for host in (*masters, *workers)):
            await backups.require_masters(world, [*masters, *workers])

    words = ("cluster", "grow", "--masters", "3", *(host.name for host in workers), "--yes")
    return Operation(words=words, has_happened=has_grown, require_rest=require_three, has_client=True)


async def remove(world: World) -> Operation:
    """A worker is removed while it is online, and has a volume."""
    _, workers = await _form(world, workers=2)
    await volumes.create(world, workers[0])
    return _removing(world, workers[0])


async def remove_master(world: World) -> Operation:
    """One of three masters is removed while it is online."""
    masters, _ = await _form(world, masters=3)
    return _removing(world, masters[0])


def _removing(world: World, host: Host) -> Operation:
    async def is_removed() -> bool:
        return all(each["state"] == "removed" for each in await world.members() if each["name"] == host.name)

    async def require_erased() -> None:
        if host.is_on:
            await membership.until_erased(world, host)
        await membership.forget(world, host)

    words = ("node", "remove", host.name, "--yes")
    return Operation(words=words, has_happened=is_removed, require_rest=require_erased, target=host)


async def replace_machine(world: World) -> Operation:
    """A worker that has lost its disk is installed again, and takes over its name and its volume."""
    _, [host] = await _form(world)
    await volumes.create(world, host)
    await backups.back_up(world)
    await membership.switch_off(world, host, loses_disk=True)
    await membership.install(world, host)

    async def has_no_namesake() -> bool:
        return [each["name"] for each in await world.members() if each["state"] != "removed"].count(host.name) <= 1

    words = ("node", "replace", host.name, "--yes")
    return Operation(words=words, has_happened=has_no_namesake, target=host, needs_backup=False, is_repair=True)


async def move_volume(world: World) -> Operation:
    """A volume moves from one worker to another, with a write that is in no backup."""
    _, [source, target] = await _form(world, workers=2)
    claim = await volumes.create(world, source)
    written = volumes.write_number(world, claim, source)

    async def has_moved() -> bool:
        view = (await world.volumes()).get(claim)
        return view is not None and view.node != source.name

    async def require_write() -> None:
        if source.is_on:
            await volumes.require_data(world, claim, written)

    words = ("volume", "move", claim, target.name, "--yes")
    return Operation(words=words, has_happened=has_moved, require_rest=require_write, target=target)


async def restore_volume(world: World) -> Operation:
    """A volume goes back to its backup, on its own node."""
    _, [host] = await _form(world)
    claim = await volumes.create(world, host)
    volume = world.model.volumes[claim]
    written = volumes.write_number(world, claim, host)

    async def has_other_data() -> bool:
        view = (await world.volumes()).get(claim)
        return view is None or view.data != written

    return Operation(
        words=("volume", "restore", claim, volume.backup, "--yes"),
        has_happened=has_other_data,
        require_rest=partial(volumes.require_data, world, claim, volume.saved),
        target=host,
        is_idempotent=False,
    )


async def upgrade_kubernetes(world: World) -> Operation:
    """Kubernetes is upgraded to the next minor version."""
    await _form(world)
    return _rolling_out(world, rollouts.upgrade_change(world, is_minor=True))


async def undo_kubernetes(world: World) -> Operation:
    """That upgrade is undone, which restores the backup before it."""
    return await _undoing(world, "kubernetes", upgrade_kubernetes)


async def apply(world: World) -> Operation:
    """A setting is applied to all machines."""
    await _form(world)
    return _rolling_out(world, await rollouts.settings_change(world, roles=("",)))


async def undo_apply(world: World) -> Operation:
    """That change is undone."""
    return await _undoing(world, "settings", apply)


async def unset_manifest(world: World) -> Operation:
    """A manifest that has replaced a shorter one is removed from `p2p.files`, and its objects stay."""
    [master], _ = await _form(world)
    await going_back.extend_manifest(world)

    async def is_removed() -> bool:
        return master.is_on and not master.machine.path(going_back.MANIFEST).exists()

    return Operation(words=going_back.removal_of_manifest(world).words, has_happened=is_removed, target=master)


def _rolling_out(world: World, change: rollouts.Change) -> Operation:
    async def record() -> None:
        rollouts.record_change(world, change)

    return Operation(words=change.words, has_happened=partial(_runs_something_else, world), require_rest=record)


async def _undoing(world: World, kind: str, prepare: Callable[[World], Awaitable[Operation]]) -> Operation:
    change = await prepare(world)
    before = world.model.contents
    await world.terminal.run(*change.words)
    await change.require_rest()
    await check(world)

    async def record() -> None:
        world.model.define(before.definition)

    return Operation(
        words=("rollout", "undo", kind, "--yes"),
        has_happened=partial(_runs_something_else, world),
        require_rest=record,
        is_idempotent=False,
    )


async def _runs_something_else(world: World) -> bool:
    """Return True if any machine's Kubernetes differs from the model."""
    expected = world.model.definition
    running = filter(None, (world.engine.running(host.machine) for host in world.live))
    return any(
        (each.version, each.max_pods) != (expected.version, expected.max_pods(is_master=each.is_master))
        for each in running
    )


async def rotate(world: World) -> Operation:
    """The network gets a new secret."""
    await _form(world)
    return await _changing_secret(world, "rotate", "--yes")


async def replace_key(world: World) -> Operation:
    """All machines trust a new operator key, which adopts the orders and the applied settings of the former one."""
    change = await apply(world)
    await world.terminal.run(*change.words)
    await change.require_rest()
    await backups.back_up(world)
    [master] = await world.masters()
    await operator_key.switch_to_new_key(world)
    await operator_key.switch_laptop(world)
    socket = f"unix://{master.machine.path(SOCKET)}"  # as SSH forwards it
    operation = await _changing_secret(world, "operator", "adopt", "--yes", "--api", socket)
    return replace(operation, is_idempotent=True, needs_backup=False)


async def _changing_secret(world: World, *words: str) -> Operation:
    async def secrets() -> object:
        return (await world.until("the bridge answers", partial(world.laptop.get, "members")))["eras"]

    before = await secrets()

    async def has_new_secret() -> bool:
        return await secrets() != before

    async def do_all_have_it() -> bool:
        state = await world.laptop.get("members")
        return bool(state) and all(row["has_secret"] for row in state["members"] if row["is_alive"])

    async def require_all() -> None:
        await world.until("all machines have the new secret", do_all_have_it)

    return Operation(words=words, has_happened=has_new_secret, require_rest=require_all, is_idempotent=False)


OPERATIONS: dict[str, Callable[[World], Awaitable[Operation]]] = {
    "restore": restore,
    "restore-elsewhere": restore_elsewhere,
    "restore-retention": restore_retention,
    "new-addresses": change_addresses,
    "rebuild": rebuild,
    "move-master": move_master,
    "grow": grow,
    "remove": remove,
    "remove-master": remove_master,
    "replace": replace_machine,
    "volume-move": move_volume,
    "volume-restore": restore_volume,
    "upgrade-kubernetes": upgrade_kubernetes,
    "undo-kubernetes": undo_kubernetes,
    "apply": apply,
    "undo-apply": undo_apply,
    "unset-manifest": unset_manifest,
    "rotate": rotate,
    "replace-key": replace_key,
}
