"""A step that changes the destinations of notifications."""

from __future__ import annotations

import json

from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.notifications import DESTINATION
from kairos_testing.lifecycle.observation import Row
from kairos_testing.lifecycle.world import World


async def notify(world: World) -> None:
    """The operator adds a second destination, mutes a machine for a moment, and removes the destination again."""
    name = f"second-{world.number()}"
    is_undisturbed = world.fault is None
    await world.refuse("notify", "remove", "no-such-destination")  # before the fault, whose effects may come late
    await perform(world, "notify", "add", world.notifications.url_of(name), "--name", name, "--format", "json")
    tests = [each for each in world.notifications.received(name) if each["event"] == "test"]
    if not tests or (is_undisturbed and len(tests) > 1):
        raise Violation(f"`kairos notify add` has succeeded, but the webhook has {len(tests)} test messages")
    muted = world.random.choice(world.live).name
    await world.terminal.run("notify", "mute", muted, "--for", "2d")
    await _require_listed(world, destinations=[name, DESTINATION], muted=[muted])
    await world.terminal.run("notify", "unmute", muted)
    await world.terminal.run("notify", "remove", name)
    await _require_listed(world, destinations=[DESTINATION], muted=[])


async def _require_listed(world: World, *, destinations: list[str], muted: list[str]) -> None:
    table = await world.terminal.run("notify", "list")
    text = await world.terminal.read("notify", "list", "--json")
    if any(world.notifications.url_of("") in each for each in (table, text)):
        raise Violation("`kairos notify list` shows a URL")
    listing: Row = json.loads(text)
    found = sorted(each["name"] for each in listing["destinations"]), list(listing["muted"])
    if found != (destinations, muted) or not all(name in table for name in (*destinations, *muted)):
        raise Violation(f"`kairos notify list` should show {destinations} and {muted}, but shows:\n{table}")
