"""How the operator sets up, adds, replaces and removes machines. Steps and faults share these."""

from __future__ import annotations

import asyncio
import re
from typing import TYPE_CHECKING, Any, cast

from kairos_testing.fleets import KEY_FILE
from kairos_testing.lifecycle.adapter import Sections
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.hosts import CLUSTER_FILE, Host, ServiceHost
from kairos_testing.lifecycle.notifications import watch_for
from kairos_testing.lifecycle.observation import ApiView
from kairos_testing.lifecycle.removals import keeps_or_names_backups
from kairos_testing.lifecycle.reporting import LOSS_TIME
from kairos_testing.lifecycle.terminal import Outcome
from kairos_testing.lifecycle.volume_recovery import make_room, require_recovered
from kairos_testing.lifecycle.world import World
from kairos_testing.lifecycle.years import DAY

if TYPE_CHECKING:
    from kairos_testing.virtual.lab import VirtualLab

DAYS_UNTIL_REPAIR = (0, 0, 2, 30)

CATCHING_UP = 90.0
"""Seconds in which the agents notice what has expired, and take the backups that are due."""

MAX_MACHINES = 4
"""Machines above which a step removes one before it adds one. Each makes every rollout longer."""


async def form_cluster(world: World) -> None:
    """Set up the laptop, the masters and a worker. In half of the runs, only the first file has shared settings."""
    world.model.has_shared_settings = world.random.random() < 0.5
    await set_up_laptop(world)
    if world.adoption is not None:
        await world.adoption()
        return
    await install(world, await new_host(world), is_first=True)
    for _ in range(world.first_masters - 1):
        await install(world, await new_host(world))

    async def are_elected() -> bool:
        return len(await world.masters()) == world.first_masters

    await world.until("the masters are elected", are_elected)
    await install(world, await new_host(world))

    async def uid() -> str | None:
        seen = await world.observe()
        return seen.api.uid if isinstance(seen.api, ApiView) else None

    world.model.uid = await world.until("the API answers", uid)


async def set_up_laptop(world: World) -> None:
    """Give a new laptop the cluster's first file and the operator key, and start its bridge."""
    await blank_laptop(world)
    await start_bridge(world)


async def blank_laptop(world: World) -> None:
    """Replace the laptop with one that has only the operator key."""
    await world.laptop.boot_blank()
    world.laptop.machine.path(KEY_FILE).touch(0o600)
    world.laptop.machine.path(KEY_FILE).write_text(world.network.operator_key)


async def start_bridge(world: World) -> None:
    """Give the laptop the cluster's first file, and start its bridge."""
    file = world.laptop.machine.path(CLUSTER_FILE)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(world.cloud_config())
    await world.laptop.install(world.cloud_config())


async def new_host(world: World) -> Host:
    """Return a blank machine with a new name."""
    kind = ServiceHost if world.model.build else Host
    host = kind(await world.lab.add(f"{world.host_prefix}-{len(world.every_host):02}"))
    world.every_host.append(host)
    return host


async def install(world: World, host: Host, *, version: str = "", is_first: bool = False) -> None:
    """Install a blank machine, and wait until it is a member. Approve it if it asks for that.

    By default it gets the first version of Kubernetes, unless the cluster has no files to upgrade it with. If the
    cluster keeps its release, it gets none.
    """
    engine = world.engine
    current = world.model.definition.version
    if engine.is_kept_by_cluster and world.model.uid:
        host.installed_with = version or current
    else:
        host.installed_with = version = version or (engine.first_version if current in world.model.sent else current)
    sections = engine.own_settings(with_shared=is_first and world.model.has_shared_settings and not world.model.uid)
    role = {"role": "master", **world.master_settings} if is_first else {}
    shared = " and shared settings" if sections != engine.own_settings(with_shared=False) else ""
    as_master = ", the role master" if role else ""
    world.terminal.note(f"  {host.name} is installed with {version or 'no Kubernetes'}{as_master}{shared}")
    await prepare(world, host, version)
    name = {"hostname": host.name} if host.name != host.machine.name else {}  # that of an adopted Node
    election = {} if world.model.uid else _election_settings(world, world.settings | role)
    await host.install(file_of(world, {**sections, **name}, **(role | election)), world.model.build)
    world.hosts[host.name] = host
    is_approved = False

    async def is_member() -> bool:
        nonlocal is_approved
        if (status := await host.get("status")) is None:
            return False
        if status["verdict"]["code"] == "pending-approval" and not is_approved:
            await world.terminal.run("admit", status["me"]["peer"], "--yes")
            is_approved = True
        return any(each["peer"] == status["me"]["peer"] and each["alive"] for each in await world.members())

    await world.until(f"{host.name} is a member", is_member)


def _election_settings(world: World, p2p: dict[str, Any]) -> dict[str, Any]:
    """Return the keys with which the first machines elect several masters. `p2p` has the others of the file."""
    if world.first_masters == 1:
        return {}
    ha = {**p2p.get("auto", {}).get("ha", {}), "enable": True, "master_nodes": world.first_masters - 1}
    return {"minimum_nodes": world.first_masters, "auto": {"ha": ha}}


async def prepare(world: World, host: Host, version: str) -> None:
    """Boot a machine with a new disk, and give it all but Kairos."""
    await host.boot_blank()
    for preparation in world.preparations:
        await preparation(host)
    await host.add_foreign_files(with_mount=not world.lab.is_virtual)
    await world.engine.install(host.machine, version)


def file_of(world: World, sections: Sections, **p2p: Any) -> str:
    """Return a machine's configuration file."""
    volumes = {"volumes": {"restic": world.restic}} if world.restic else {}
    return world.cloud_config(sections=sections, plugins={"engine": world.engine.name}, **p2p, **volumes)


async def ensure_workers(world: World, count: int) -> list[Host]:
    """Add machines until that many workers are on, and return that many."""
    if missing := max(0, count - len(await world.workers())):
        for _ in range(missing):
            await install(world, await new_host(world))
        await check(world)
    return world.random.sample(await world.workers(), count)


async def switch_off(world: World, *hosts: Host, loses_disk: bool = False) -> None:
    """Cut the power of machines, and wait until the status shows that."""
    names = [host.name for host in hosts]
    event = "the disk is lost" if loses_disk else "switched off"
    world.terminal.note(f"  {', '.join(names)}: {event}")
    for host in hosts:
        await (host.destroy() if loses_disk else host.power_off())

    async def is_noticed() -> bool:
        return not any(each["alive"] for each in await world.members() if each["name"] in names)

    await world.until("the loss is noticed", is_noticed)


async def lose(world: World, *hosts: Host, loses_disk: bool = False) -> None:
    """Like `switch_off`. In virtual time, the operator often waits days or a month before the repair."""
    await switch_off(world, *hosts, loses_disk=loses_disk)
    if world.lab.is_virtual and (days := world.random.choice(DAYS_UNTIL_REPAIR)):
        world.terminal.note(f"  {days} days pass")
        await watch_for(world, LOSS_TIME)
        await cast("VirtualLab", world.lab).pass_time(days * DAY, jump=days * DAY / 3)
        await asyncio.sleep(CATCHING_UP)


async def forget(world: World, host: Host) -> None:
    """Scrap a machine that is no member any more."""
    world.hosts.pop(host.name, None)
    world.absent.pop(host.name, None)
    if host in world.lost:  # a fault has struck it during the step that removes it
        world.lost.remove(host)
    await host.destroy()
    host.outages.end()  # nobody misses it any more


async def until_erased(world: World, host: Host) -> None:
    """Wait until a machine that was given up has deleted all that it is going to delete."""
    await world.until(f"{host.name} has erased itself", host.is_erased)


async def remove(world: World, host: Host) -> None:
    is_undisturbed = world.fault is None
    await make_room(world, host)
    names = [host.name]
    namesakes = [each for each in await world.members() if each["name"] == host.name and each["state"] != "removed"]
    if len(namesakes) > 1 and not host.is_on:  # a reinstalled machine has died before it took over
        names = [each["peer"] for each in namesakes]
    async with keeps_or_names_backups(world, host):
        for name in names:
            await perform(world, "node", "remove", name, "--yes", needs=[host])
    if is_undisturbed and host.is_on:
        await until_erased(world, host)
    await forget(world, host)  # first, because a removed machine serves no backups, even if it is still on
    if is_undisturbed:
        await require_recovered(world)


async def take_over(world: World, host: Host) -> None:
    """Let a reinstalled machine take over from its dead namesake."""
    words = ("node", "replace", host.name, "--yes")

    async def again() -> Outcome:
        is_done = [each["name"] for each in await world.members()].count(host.name) == 1
        return Outcome("", 0, "") if is_done else await world.terminal.attempt(*words)

    is_undisturbed = world.fault is None
    async with keeps_or_names_backups(world, None):  # the dead machine's own have gone with its disk
        output = await perform(world, *words, needs=[host], again=again)
    world.model.replaced.add(host.name)
    if kept := re.search(r"keep its own Node (\S+)", output):  # the only master cannot join again under another name
        world.model.kept_nodes[kept[1]] = host.name
    if "then run: kairos apply" in output:
        world.model.may_need_repair = True
    if is_undisturbed:
        await require_recovered(world)


async def replace_or_remove(world: World, host: Host) -> None:
    """Deal with a machine that has lost its disk."""
    if world.random.random() < 0.5:
        await install(world, host)
        await take_over(world, host)
    else:
        await remove(world, host)
