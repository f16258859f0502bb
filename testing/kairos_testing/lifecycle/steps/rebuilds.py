"""Steps that restore from the copy outside the cluster: in its own network, or in a new one beside other clusters."""

from __future__ import annotations

import asyncio
import re
import sys
import time
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass, replace

import yaml

from kairos_testing.lifecycle import membership, notifications
from kairos_testing.lifecycle.checking import check, require_no_crash
from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.image_recovery import confirm_images
from kairos_testing.lifecycle.invariants import data_is_kept, images_have_two_holders
from kairos_testing.lifecycle.model import Backup, Mirror, Retention, Violation
from kairos_testing.lifecycle.observation import Observation
from kairos_testing.lifecycle.other_clusters import SIDE_BY_SIDE, WatchedCluster
from kairos_testing.lifecycle.steps import backups, outside_copy, volumes
from kairos_testing.lifecycle.steps.objects import create_object
from kairos_testing.lifecycle.world import World

_REBUILD_TIME = 40.0
"""The usual seconds of a rebuild, over which faults are spread."""

_IF_LOST = re.compile("If that machine is lost: kairos (volume restore .* --from .*)")

_INIT_FROM = """
import sys
from kairos_app.cli.plugins.plugin_commands import fetch_cluster_file
from kairos_core.interfaces.extension import ClusterFileRequest
destination, *options = sys.argv[1:]
print(fetch_cluster_file(ClusterFileRequest(destination=destination, endpoint=options[-1] if options else "")))
"""
"""The part of `kairos init --from` that makes the file. Simulated machines lack the plugin with the rest."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Copy:
    """A backup in the copy, a claim with its machine and its saved number, and the arguments that name the backup."""

    backup: Backup
    mirror: Mirror
    claim: str
    host: Host
    saved: int
    place: Sequence[str]
    choice: Sequence[str]

    def command(self, target: Host) -> list[str]:
        return ["restore", *self.place, *self.choice, "--to", target.name, "--yes"]


async def restore(world: World) -> None:
    """The cluster goes back to a backup in the copy. If all machines are lost, so does the data of its volume."""
    copy = await fill_copy(world)
    if world.random.random() < 0.3:
        await world.refuse("restore", *copy.place, "--backup", "0badc0de", "--yes")
    await world.random.choice([_restore_in_place, _restore_with_old_token, _rebuild])(world, copy)


async def rebuild(world: World) -> None:
    """The laptop and all machines are lost, and the cluster is rebuilt from the copy in a new network."""
    await _rebuild(world, await fill_copy(world))


async def drill(world: World) -> None:
    """A spare machine on the same LAN rehearses a rebuild, and is used. The step's fault strikes the live cluster."""
    copy = await fill_copy(world)
    if world.random.random() < 0.3:
        await world.refuse("restore", *copy.place, *copy.choice, "--drill", "--yes")
    live = await WatchedCluster.of(world)
    rehearsal = await _second_world(world)
    try:
        await _rehearse(world, rehearsal, copy)
        await live.require_unchanged()
        require_no_crash(rehearsal)
    finally:
        world.guests += rehearsal.every_host
        for host in rehearsal.every_host:
            await host.destroy()
    names = {host.name for host in rehearsal.every_host}
    if sent := [each for each in world.notifications.received(notifications.DESTINATION) if each["sender"] in names]:
        raise Violation(f"a drill has sent a notification: {sent[0]['title']}")


async def old_machines_return(world: World) -> None:
    """After a rebuild, the old masters start again with their disks. Both clusters take a backup, and copy it."""
    copy = await fill_copy(world)
    if world.model.database:  # they would share it, so the rebuild tells the operator to keep them out of it
        await _rebuild(world, copy)
        return
    old = await WatchedCluster.of(world)
    masters = await world.masters()
    await _rebuild(world, copy, survivors=masters)
    await check(world)
    await create_object(world)
    rebuilt = await WatchedCluster.of(world)
    world.terminal.note(f"  {', '.join(host.name for host in masters)}: switched on")
    for host in masters:
        world.notifications.foreign_since[host.name] = time.time()
        await host.power_on()
    await old.require_unchanged()
    await masters[0].machine.run("kairos", "backup", "create", timeout=world.longest_wait)
    await backups.back_up(world)
    world.model.has_rival_copy = True
    await asyncio.sleep(SIDE_BY_SIDE)
    await old.require_unchanged()
    await rebuilt.require_unchanged()
    await check(world)
    for host in masters:
        await membership.forget(world, host)


async def fill_copy(world: World) -> Copy:
    """Get new backups of the cluster and of a volume into the copy."""
    with world.without_fault():
        claim, host = await volumes.any_volume(world)
        await volumes.write_and_back_up(world, claim, host)
        await outside_copy.bring_up_to_date(world)
        await backups.back_up(world)
        await check(world)
    backup = world.model.backups[-1]
    mirror = backup.contents.definition.mirror
    assert mirror is not None
    choice = []
    # Without an ID, a scheduled backup may be the newest, so the objects must not change.
    if world.random.random() < 0.5 or world.model.has_rival_copy:
        await create_object(world)
        choice = ["--backup", backup.id]
    place = (await outside_copy.bucket_of(world)).arguments(mirror)
    saved = world.model.volumes[claim].saved
    return Copy(backup=backup, mirror=mirror, claim=claim, host=host, saved=saved, place=place, choice=choice)


async def _restore_in_place(world: World, copy: Copy) -> None:
    written = volumes.write_number(world, copy.claim, copy.host)
    masters = await world.masters()
    target = world.random.choice(masters)
    has_fault = world.fault is not None
    copy = replace(copy, choice=["--backup", copy.backup.id])  # without it, a running cluster keeps its objects
    await perform(world, *copy.command(target), seconds=15, needs=world.live)
    further = await backups.returning_masters(world, masters, target, has_fault=has_fault)
    await backups.require_restored(world, copy.backup, target, *further)
    await volumes.require_data(world, copy.claim, written)


async def _restore_with_old_token(world: World, copy: Copy) -> None:
    lost = list(world.hosts.values())
    target = await backups.start_again(world, copy.backup)
    (await outside_copy.bucket_of(world)).begin_network(left_behind=())
    output = await perform(world, *copy.command(target), seconds=15, needs=world.live)
    await backups.require_restored(world, copy.backup, target)
    if advice := _IF_LOST.search(output):  # a cluster that knows the machine waits for its return
        await world.terminal.run(*advice[1].split(), "--yes")
    await backups.clear_away(world, lost)  # first, because this says whose Node has a suffix
    await volumes.require_data(world, copy.claim, copy.saved)


async def _rebuild(world: World, copy: Copy, survivors: Sequence[Host] = ()) -> None:
    """Lose the laptop and all machines, and rebuild the cluster in a new network. `survivors` keep their disks."""
    masters = await start_in_new_network(world, copy, survivors)
    began = time.time()
    await perform(world, *copy.command(masters[0]), seconds=_REBUILD_TIME, needs=world.live)
    await require_rebuilt(world, copy, masters, since=began)


async def start_in_new_network(world: World, copy: Copy, survivors: Sequence[Host] = ()) -> list[Host]:
    """Lose the laptop and all machines, and install others. Return those that a rebuild must make masters."""
    masters = len(await world.masters())
    masters = masters if masters >= 3 or world.model.database else 1
    lost = [host for host in world.hosts.values() if host not in survivors]
    await membership.switch_off(world, *world.hosts.values())
    for host in lost:
        await membership.forget(world, host)
    for host in survivors:
        del world.hosts[host.name]
        host.outages.end()  # the new cluster does not miss it
    (await outside_copy.bucket_of(world)).begin_network(left_behind=map(_address, survivors))
    count = max(2, masters)
    hosts = lost[:count] if world.random.random() < 0.5 else []
    hosts += [await membership.new_host(world) for _ in range(count - len(hosts))]
    await _form_new_network(world, copy, hosts)
    return hosts[:masters]


async def require_rebuilt(world: World, copy: Copy, masters: Sequence[Host], *, since: float) -> None:
    """Record a rebuild that began at the Unix time `since`, and wait until all is back. Raises Violation."""
    model = world.model
    await backups.require_restored(world, copy.backup, *masters)
    model.define(replace(model.definition, mirror=await _continued(world, copy.mirror)))
    model.backups.clear()  # the restore of one would be another rebuild
    for image in model.images.values():  # so that the operator does not push it again
        image.holders = frozenset(host.disk for host in world.live)
    await volumes.require_data(world, copy.claim, copy.saved)
    await notifications.require_new_senders(world, since=since)


async def _continued(world: World, mirror: Mirror) -> Mirror:
    """Return the copy of a rebuilt cluster, with the operator's last access key or the writer that Kairos chose."""
    if mirror.share is None:
        return replace(mirror, secret_key=world.terminal.environment["AWS_SECRET_ACCESS_KEY"])

    async def writers() -> list[Host]:
        listing = await world.laptop.get("backups")
        return [host for host in world.hosts.values() if listing and host.name in listing["offsite"]["machines"]]

    return replace(mirror, writer=(await world.until("a machine continues the copy", writers))[0].disk)


async def _form_new_network(world: World, copy: Copy, hosts: Sequence[Host]) -> None:
    """Make a file from the copy on a new laptop, and let blank machines form an empty cluster with its token."""
    await membership.blank_laptop(world)
    world.terminal.note(f"  on a new laptop: $ kairos init --from {' '.join(copy.place)}")
    command = (sys.executable, "-c", _INIT_FROM, *copy.place)
    file = await world.laptop.machine.run(*command, env=world.terminal.environment, timeout=world.patience)
    world.network = replace(world.network, token=yaml.safe_load(file.stdout)["p2p"]["network_token"])
    world.model.sent.clear()
    world.model.retention = Retention()  # the backup's own counts, which may be this one
    world.api.forget_kubeconfig()
    await membership.start_bridge(world)
    is_in_copy = world.engine.is_kept_by_cluster
    for host in hosts:
        version = copy.backup.contents.definition.version  # no machine of this network could send its files
        await membership.install(world, host, version="" if is_in_copy else version, is_first=host is hosts[0])
        host.installed_with = version
    if is_in_copy:
        await world.until("there is a master", world.masters)
    else:
        await backups.until_formed(world, hosts)


async def _second_world(world: World) -> World:
    """Return the world of a drill: a second laptop with the same keys, and no machine yet."""
    name = f"drill-{world.number()}"
    laptop = Host(await world.lab.add(name), "bridge")
    second = World(world.lab, laptop, world.engine, lambda line: world.terminal.note(f"  drill: {line.strip()}"))
    second.host_prefix = name
    second.numbers = world.numbers
    second.network = world.network
    second.model = deepcopy(world.model)
    second.restic = world.restic
    second.settings = world.settings
    second.master_settings = world.master_settings
    second.random = world.random
    second.preparations = world.preparations
    second.slow_down(world.slowdown)
    second.terminal.environment = world.terminal.environment
    return second


async def _rehearse(world: World, rehearsal: World, copy: Copy) -> None:
    spare = await membership.new_host(rehearsal)
    (await outside_copy.bucket_of(world)).readers.update(map(_address, rehearsal.every_host))
    await _form_new_network(rehearsal, copy, [spare])
    if world.model.database:
        await _rehearse_without_database(rehearsal, copy, spare)
        return
    if fault := world.fault:
        workers = await world.workers()
        world.fault = None
        rehearsal.fault = lambda _, command, __: fault(world, command, workers)
    await perform(rehearsal, *copy.command(spare), "--drill", seconds=15)
    await backups.require_restored(rehearsal, copy.backup, spare)
    await volumes.require_data(rehearsal, copy.claim, copy.saved)

    async def complete() -> Observation | None:
        seen = await rehearsal.observe()
        return None if [*data_is_kept(rehearsal.model, seen), *images_have_two_holders(rehearsal.model, seen)] else seen

    await confirm_images(rehearsal, await rehearsal.until("the drill has the objects and the images", complete))
    await create_object(rehearsal)
    used = await WatchedCluster.of(rehearsal)
    volumes.write_number(rehearsal, copy.claim, spare)
    await rehearsal.terminal.run("volume", "backup", copy.claim)
    await rehearsal.terminal.run("backup", "create")
    await asyncio.sleep(SIDE_BY_SIDE)
    await used.require_unchanged()


async def _rehearse_without_database(rehearsal: World, copy: Copy, spare: Host) -> None:
    output = await rehearsal.terminal.run(*copy.command(spare), "--drill")
    await asyncio.sleep(SIDE_BY_SIDE)
    if rehearsal.engine.starts(spare.machine) or "Not tested: the database" not in output:
        raise Violation(f"a drill has used the live database, or does not say that it has not:\n{output}")


def _address(host: Host) -> str:
    return str(host.machine.ipv4)
