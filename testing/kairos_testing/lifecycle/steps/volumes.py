"""Steps for the data in a volume. No pod runs: the test writes a growing number into the volume's directory."""

from __future__ import annotations

import asyncio
import json
import re
from dataclasses import replace

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.commands import attempt, perform
from kairos_testing.lifecycle.hosts import ENVIRONMENT, Host
from kairos_testing.lifecycle.model import Violation, Volume, data_file
from kairos_testing.lifecycle.steps.objects import REPLICATION
from kairos_testing.lifecycle.terminal import Outcome
from kairos_testing.lifecycle.volume_recovery import are_volumes_idle, listed_volumes, make_room
from kairos_testing.lifecycle.world import World
from kairos_testing.volumes import claim_object, volume_object


async def back_up(world: World) -> None:
    """The application writes. The operator takes a backup, and finds it in the list."""
    claim, host = await any_volume(world)
    if world.random.random() < 0.3:
        await world.refuse("volume", "backup", "no-such-claim")
    await write_and_back_up(world, claim, host, is_main=True)


async def restore(world: World) -> None:
    """A volume goes back to its backup, on any node. If it was on a worker, that may have lost its disk."""
    claim, host = await any_volume(world)
    await write_and_back_up(world, claim, host)
    volume = world.model.volumes[claim]
    target = world.random.choice(world.live)
    written = write_number(world, claim, host)
    arguments = [volume.backup, "--to", target.name]
    if world.random.random() < 0.5 and host in await world.workers():
        await make_room(world, host)
        await membership.lose(world, host, loses_disk=True)
        world.lost.append(host)
        arguments = []
    else:  # the last write is in no backup, so only a named backup may replace it
        await world.refuse("volume", "restore", claim, "--to", target.name, "--yes")
        await require_data(world, claim, written)
    needs = [*_holders(world, claim), host, target] if arguments else world.live
    has_fault = world.fault is not None
    await perform(world, "volume", "restore", claim, *arguments, "--yes", seconds=5, needs=needs)
    await require_data(world, claim, volume.saved)
    if arguments and target is not host:  # or the write that was left behind would stop a later restore there
        if has_fault:  # the backup needs the machines that are still starting
            await check(world)
        await write_and_back_up(world, claim, (await any_volume(world))[1])


async def move(world: World) -> None:
    """A volume moves to another node, with the writes after its last backup."""
    claim, host = await any_volume(world)
    target = world.random.choice([each for each in world.live if each is not host])
    written = write_number(world, claim, host)
    if world.random.random() < 0.3:
        await world.refuse("volume", "move", claim, host.name, "--yes")
    await move_to(world, claim, host, target, written)


async def move_to(world: World, claim: str, host: Host, target: Host, written: int) -> None:
    """Move a volume from `host` to `target`, which must then have the number that was last `written`."""
    words = ("volume", "move", claim, target.name, "--yes")

    async def again() -> Outcome:
        rows = await listed_volumes(world)
        is_done = any(row["claim"] == claim and world.machine_of(row["node"]) == target.name for row in rows)
        return Outcome("", 0, "") if is_done else await world.terminal.attempt(*words)

    await perform(world, *words, seconds=8, needs=[host, target], again=again)
    await require_data(world, claim, written)
    await _remember_backup(world, claim, target, written)


async def cancel(world: World) -> None:
    """The operator cancels a move. That may be too late, but the answer must say where the data is."""
    claim, host = await any_volume(world)
    target = world.random.choice([each for each in world.live if each is not host])
    written = write_number(world, claim, host)
    earlier = {row["restore"] for row in await listed_volumes(world)}
    await world.terminal.run("volume", "move", claim, target.name, "--yes", "--no-wait")
    await asyncio.sleep(world.random.choice((0, 0, 1, 3)))
    may_fail = world.fault is not None
    outcome = await attempt(world, "volume", "cancel", claim, seconds=3, needs=[host, target])

    async def has_ended() -> bool:
        status = json.loads(await world.terminal.read("status", "--json") or "{}")
        outcomes = {row["restore"] for row in await listed_volumes(world) if not row["is_switching"]}
        return are_volumes_idle(status) and bool(outcomes - earlier)

    await world.until("the move has ended", has_ended)
    await require_data(world, claim, written)
    place = world.hosts[(await world.volumes())[claim].node]
    if not (may_fail and outcome.code) and place is not (target if outcome.code else host):
        raise Violation(f"{claim} is on {place.name}, although the cancellation said: {outcome.text}")
    await _remember_backup(world, claim, place, written)


async def export(world: World) -> None:
    """The operator exports a new backup, and opens it with plain restic as the manual says."""
    claim, host = await any_volume(world)
    await write_and_back_up(world, claim, host)
    repository = await _export(world, claim, is_main=True)
    opened = world.new_path("opened")
    command = (world.restic, "--no-cache", "-r", repository, f"--password-command=kairos volume password {repository}")
    await world.laptop.machine.run(*command, "restore", "latest:/data", f"--target={opened}", env=ENVIRONMENT)
    if (found := int((opened / data_file(claim).name).read_text())) != world.model.volumes[claim].saved:
        raise Violation(f"the export of {claim} has the write {found} instead of {world.model.volumes[claim].saved}")


async def fetch(world: World) -> None:
    """The operator gets the file of an earlier backup, while the volume keeps its newer data."""
    claim, host = await any_volume(world)
    await write_and_back_up(world, claim, host)
    earlier = replace(world.model.volumes[claim])
    needs = _holders(world, claim)
    await write_and_back_up(world, claim, host)
    name = data_file(claim).name
    if name not in (await world.terminal.run("volume", "files", claim, "--backup", earlier.backup)).split():
        raise Violation(f"the list of files of the backup {earlier.backup} lacks {name}")
    if world.random.random() < 0.3:
        await world.refuse("volume", "fetch", claim, "no-such-file")
    output = world.new_path("fetched")
    words = ("volume", "fetch", claim, name, "--backup", earlier.backup, "--output", str(output))

    async def again() -> Outcome:
        return Outcome("", 0, "") if (output / name).exists() else await world.terminal.attempt(*words)

    await perform(world, *words, seconds=2, needs=needs, again=again)
    if (found := int((output / name).read_text())) != earlier.saved:
        raise Violation(f"the file from the backup {earlier.backup} has the write {found} instead of {earlier.saved}")


async def any_volume(world: World) -> tuple[str, Host]:
    """Return a claim and its machine, after starting all machines. A new claim gets a backup and an export."""
    world.absent.clear()
    if off := [host for host in world.hosts.values() if not host.is_on]:
        world.terminal.note(f"  {', '.join(host.name for host in off)}: switched on")
        await asyncio.gather(*(host.power_on() for host in off))
        await check(world)
    [worker] = await membership.ensure_workers(world, 1)
    if not world.model.contents.claims:
        await create(world, world.random.choice([worker, *world.live]))
    claim = min(world.model.contents.claims)
    return claim, world.hosts[(await world.volumes())[claim].node]


async def create(world: World, host: Host) -> str:
    """Return a new claim on a machine, which has a backup and an export."""
    model = world.model
    name = f"data-{world.number()}"
    claim = f"default/{name}"
    world.terminal.note(f"  kubectl: create the claim {name} on {host.name}")
    host.machine.path(str(data_file(claim).parent)).mkdir(parents=True)
    body = claim_object(name, storageClassName="", volumeName=name)
    uid = (await world.api.ask("POST", "/api/v1/namespaces/default/persistentvolumeclaims", body))["metadata"]["uid"]
    body = volume_object(name, await world.node_of(host), str(data_file(claim).parent), uid=uid)
    await world.api.ask("POST", "/api/v1/persistentvolumes", body)
    await asyncio.sleep(REPLICATION)
    model.volumes[claim] = Volume(export=world.new_path("export"))
    model.contents = replace(model.contents, claims=model.contents.claims | {claim})
    await write_and_back_up(world, claim, host)
    await _export(world, claim)
    return claim


def write_number(world: World, claim: str, host: Host) -> int:
    number = world.number()
    world.terminal.note(f"  {claim}: write {number} on {host.name}")
    host.machine.path(str(data_file(claim))).write_text(f"{number}\n")
    return number


async def _run(world: World, *words: str, is_main: bool, needs: list[Host]) -> str:
    """Run a command. Only the main one of a step meets its fault."""
    return await (perform(world, *words, seconds=4, needs=needs) if is_main else world.terminal.run(*words))


async def write_and_back_up(world: World, claim: str, host: Host, *, is_main: bool = False) -> None:
    written = write_number(world, claim, host)
    other = next(each for each in world.live if each is not host)
    await _run(world, "volume", "backup", claim, is_main=is_main, needs=[host, other])
    await _remember_backup(world, claim, host, written)


async def _remember_backup(world: World, claim: str, host: Host, saved: int) -> None:
    """Record the new backup that `kairos volume list` must show."""
    volume = world.model.volumes[claim]

    async def find() -> bool:
        rows = json.loads(await world.terminal.read("volume", "list", "--json") or "[]")
        rows = [row for row in rows if row["claim"] == claim and world.machine_of(row["node"]) == host.name]
        backup = rows[0]["backup"] if rows else None
        if backup is None or backup["id"] in volume.good_backups:
            return False
        stored = [each for holder in world.live for each in holder.backups_of(claim) if each.id == backup["id"]]
        if not stored:
            return False
        volume.backup = backup["id"]
        volume.time = stored[0].time
        volume.saved = saved
        volume.disk = host.disk
        volume.scheduled = frozenset()
        return True

    await world.until(f"the list shows {claim} on {host.name}, with a new backup", find)


async def _export(world: World, claim: str, *, is_main: bool = False) -> str:
    """Export the newest backup, and return its repository."""
    volume = world.model.volumes[claim]
    words = ("volume", "export", str(volume.export), "--claim", claim)
    output = await _run(world, *words, is_main=is_main, needs=_holders(world, claim))
    volume.exported, repository = re.findall(r"the backup (\w+) .* is in (\S+)", output)[-1]
    volume.exported_number = volume.saved
    return str(repository)


def _holders(world: World, claim: str) -> list[Host]:
    backup = world.model.volumes[claim].backup
    return [host for host in world.live if any(each.id == backup for each in host.backups_of(claim))]


async def require_data(world: World, claim: str, number: int) -> None:
    async def is_there() -> bool:
        view = (await world.volumes()).get(claim)
        return view is not None and view.data == number

    await world.until(f"{claim} has exactly the write {number}", is_there)
