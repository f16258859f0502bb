"""The step that ends an administrator's access. Play it without the condition `team`."""

from __future__ import annotations

from dataclasses import replace

from kairos_app.cli.configuration.renew_config import config_with_operator
from kairos_app.cli.operator_key import parse_phrase
from kairos_core import Identity, PeerId
from kairos_testing.agents import CONFIG
from kairos_testing.fleets import KEY_FILE
from kairos_testing.lab import Output
from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.hosts import CLUSTER_FILE, Host
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.world import World

_SEAL_TIME = 25.0


async def replace_key(world: World) -> None:
    """The operator replaces the key. The machines have no SSH, so their files are changed by hand.

    The key and the secret belong to the token, so a neighbour's machines need the new key too.
    """
    masters = await world.masters()
    await switch_to_new_key(world)
    await _adopt_on(world, masters[0], world.network.operator_key)
    await switch_laptop(world)
    said = await perform(world, "operator", "adopt", seconds=_SEAL_TIME)
    mirror = world.model.definition.mirror
    for text in ("kairos cluster new-generation --force", f"kairos backup mirror {mirror.url}" if mirror else ""):
        if text not in said:
            raise Violation(f"`kairos operator adopt` does not name `{text}`:\n{said}")
    world.model.undoable.pop("settings", None)  # the last rollout may only have sealed them again


async def switch_to_new_key(world: World) -> None:
    """Create a key, and let all machines trust it."""
    await world.terminal.run("operator", "create", "--replace")
    phrase = world.laptop.machine.path(KEY_FILE).read_text()
    key = Identity(parse_phrase(phrase))
    world.network = replace(world.network, operator_key=phrase)
    world.settings["operator"] = str(key.peer_id)
    if world.bucket:
        world.bucket.operator_keys.append(key)
    await world.refuse("operator", "adopt", "--yes")
    masters = await world.masters()
    for host in sorted(world.hosts.values(), key=lambda each: each not in masters):
        await _switch(world, host, key.peer_id)
    if world.shares_token:
        await _require_refusal_for_neighbour(world, masters[0], phrase)
        for host in world.neighbours:
            await _switch(world, host, key.peer_id)


async def switch_laptop(world: World) -> None:
    """Let the laptop's bridge trust the new key too."""
    operator = PeerId.parse(world.settings["operator"])
    _edit(world.laptop, CLUSTER_FILE, operator)
    await _switch(world, world.laptop, operator)
    await world.until("the laptop reaches a master", world.has_ready_master)


async def _switch(world: World, host: Host, operator: PeerId) -> None:
    async def trusts_key() -> bool:
        return bool((orders := await host.get("orders")) and orders["operator"] == str(operator))

    async def answers() -> bool:
        return await host.get("orders") is not None

    if not host.is_on:
        world.absent.pop(host.name, None)
        await host.power_on()
    await world.until(f"the agent of {host.name} answers", answers)
    _edit(host, CONFIG, operator)
    await host.restart_agent()
    await world.until(f"{host.name} trusts the new key", trusts_key)


def _edit(host: Host, name: str, operator: PeerId) -> None:
    file = host.machine.path(name)
    file.write_text(config_with_operator(file.read_text(), operator, name))


async def _adopt_on(world: World, master: Host, phrase: str) -> None:
    """Adopt the orders at the master's own socket. Only the laptop has the former key, so it must do the rest."""

    async def have_switched() -> bool:
        state = await master.get("members")
        return bool(state) and all(row["can_follow"] for row in state["members"] if row["name"] in world.hosts)

    await world.until("the master knows that all machines trust the new key", have_switched)
    done = await _run_adopt(world, master, phrase)
    if done.code:
        raise Violation(f"`kairos operator adopt` has failed on {master.name}: {done.stderr}")


async def _require_refusal_for_neighbour(world: World, master: Host, phrase: str) -> None:
    """Raise Violation unless the command refuses to lock out a neighbour that still has the former key."""

    async def sees_neighbour() -> bool:
        state = await master.get("members")
        rows = [row for row in state["members"] if row["is_alive"] and not row["is_bridge"]] if state else []
        return len(rows) >= len(world.hosts) + len(world.neighbours)

    await world.until("the master has heard from the neighbour", sees_neighbour)
    done = await _run_adopt(world, master, phrase)
    if not done.code or "would lock out" not in done.stderr:
        raise Violation(f"`kairos operator adopt` should refuse to lock out the neighbour: {done.stdout}{done.stderr}")


async def _run_adopt(world: World, master: Host, phrase: str) -> Output:
    world.terminal.note(f"  {master.name}$ kairos operator adopt --yes")
    words = ("kairos", "operator", "adopt", "--yes")
    return await master.machine.run(*words, env={"KAIROS_OPERATOR_KEY": phrase.strip()}, check=False, timeout=300)
