"""The operator's webhook, and the test's own record of what it should have received."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Iterable, Iterator, Sequence
from math import inf
from typing import TYPE_CHECKING, cast

from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.inbox import Choice, Notifications
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.observation import Row
from kairos_testing.lifecycle.reporting import History, MachineHistory, Notice, open_problems, problems_of_reports
from kairos_testing.lifecycle.spans import Span
from kairos_testing.lifecycle.world import World
from kairos_testing.webhook import Webhook

if TYPE_CHECKING:
    from kairos_testing.virtual.lab import VirtualLab

DESTINATION = "webhook"
"""The name of the destination that a life has from its start, and the path of its URL."""

MAX_SENDERS = 5
"""Machines that `kairos notify add` chooses."""

END_TIME = 1800.0
"""Seconds in which the end of a problem must be reported. It takes 300, or longer if the problem has kept returning."""

_LOOK = 3.0
_JUMP = 27.0


async def start_notifications(world: World) -> None:
    """Start the server on a machine that no fault strikes, and add it as a destination."""
    world.notifications.server = await Webhook.start(await world.lab.add("webhook"))
    await add_destination(world)


async def add_destination(world: World) -> None:
    """Add the destination, or choose its senders again."""
    state = world.notifications
    if not live_senders(world):
        state.resets.append(time.time())
    await world.terminal.run("notify", "add", state.url_of(DESTINATION), "--name", DESTINATION, "--format", "json")
    hosts = world.live if len(world.live) <= MAX_SENDERS else await world.masters()
    state.choices.append(Choice(time.time(), frozenset(host.name for host in hosts)))


async def require_new_senders(world: World, since: float) -> None:
    """Record that a rebuild has chosen the senders, and wait for its test message. Raises Violation."""
    state = world.notifications
    state.resets.append(since)
    state.choices.append(Choice(time.time(), frozenset(host.name for host in world.live)))

    async def is_received() -> bool:
        return any(each["event"] == "test" and each["time"] > since for each in state.received(DESTINATION))

    await world.until("the rebuilt cluster sends a test message", is_received)


def asks_for_senders(complaints: Sequence[str]) -> bool:
    """Return True if the status advises the operator to add the destination again."""
    advice = f"kairos notify add URL --name {DESTINATION} --format json"
    return any(advice in each and "can send to the destination" in each for each in complaints)


def live_senders(world: World) -> list[Host]:
    """Return the machines that are on, and must know the URL. New masters know it too, a little later."""
    now = time.time()
    return [host for host in world.live if any(each.end >= now for each in _as_sender(world.notifications, host, now))]


def _as_sender(state: Notifications, host: Host, now: float) -> list[Span]:
    spans = []
    for at, choice in enumerate(state.choices):
        ends = [now, *(each.time for each in state.choices[at + 1 :])]
        ends += [each for each in host.lost_disks if each > choice.time]
        if host.name in choice.names:
            spans.append(Span(choice.time, min(ends)))
    return spans


def record_move(world: World, began: float, *, is_troubled: bool, restarts_agents: bool) -> None:
    """Record the time since `began`. It is also troubled if a machine was off, as in the step that replaces it."""
    state = world.notifications
    span = Span(began, time.time())
    if is_troubled or any(span.overlap(host.outages.spans()) for host in world.every_host):
        state.troubles.append(span)
    if restarts_agents:
        state.restarts.append(span)


def require_reports(world: World) -> None:
    """Raise Violation unless the messages so far match the faults so far."""
    if problems := problems_of_reports(history_of(world)):
        raise Violation("\n".join(problems))


async def require_ends(world: World) -> None:
    """Wait until the end of each problem is reported. All faults must be over. Raises Violation."""
    deadline = time.monotonic() + END_TIME
    while remaining := open_problems(history_of(world)):
        if time.monotonic() > deadline:
            raise Violation("\n".join(f"the end of {each} was not reported" for each in remaining))
        await pass_time(world, _JUMP)
    require_reports(world)


async def watch_for(world: World, seconds: float) -> None:
    """Let time pass in jumps that the senders count. They take a long one for a freeze, in which they saw nothing."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        await pass_time(world, _JUMP)


async def pass_time(world: World, jump: float) -> None:
    """Wait for a moment. In virtual time, skip `jump` seconds first, since an idle cluster costs CPU time too."""
    if jump and world.lab.is_virtual:
        await cast("VirtualLab", world.lab).skip(jump)
    await asyncio.sleep(_LOOK)


def history_of(world: World) -> History:
    """Return the faults and messages so far. New messages also go to the transcript."""
    state = world.notifications
    now = time.time()
    messages = [each for each in state.received(DESTINATION) if each["event"] != "test"]
    messages = [each for each in messages if each["time"] <= state.foreign_since.get(each["sender"], inf)]
    for each in messages[state.noted :]:
        world.terminal.note(f"  {now - each['time']:.0f} s ago, {each['sender']} has sent: {each['title']}")
    state.noted = len(messages)
    machines = {
        host.name: MachineHistory(
            outages=host.outages.spans(),
            stops=host.agent_stops.spans(),
            full_disks=host.full_disks.spans(),
            lost_disks=host.lost_disks,
            as_sender=_as_sender(state, host, now),
        )
        for host in world.every_host
        if host is not world.laptop
    }
    return History(
        notices=[notice for each in messages for notice in _notices_in(each, machines)],
        machines=machines,
        restarts=state.restarts,
        troubles=state.troubles,
        resets=state.resets,
        began=world.began,
    )


def _notices_in(message: Row, names: Iterable[str]) -> Iterator[Notice]:
    """Yield the beginnings and ends in a message. Machines that share one of the `names` lose their suffixes."""
    longest_first = sorted(names, key=len, reverse=True)  # k3s' --with-node-id adds such a suffix too
    name = re.compile(rf"^({'|'.join(longest_first)})(-\w{{8}}\b)?")
    for row in message["problems"]:
        if row["state"] != "ongoing":  # a daily reminder
            yield Notice(
                time=message["time"],
                sender=name.sub(r"\1", message["sender"]),
                code=row["code"],
                subject=name.sub(r"\1", row["subject"]),
                machine=name.sub(r"\1", row["machine"]),
                is_open=row["state"] == "open",
                text=row["text"],
            )
