"""The owner of a cluster after a fault. It does only what the status advises, and knows which machines are lost."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
import time
from collections.abc import Iterator, Sequence

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.notifications import pass_time
from kairos_testing.lifecycle.observation import Row, complaints_of
from kairos_testing.lifecycle.world import World

HEALTHY_FOR = 4.0
"""Seconds for which the status must stay healthy. An order that was just sent needs a moment to show."""

HESITATION = 20.0
"""Seconds for which a problem must stay the same before the owner acts. Most end by themselves sooner."""

LONGEST_WAIT = 1800.0
"""Seconds within which the status must become healthy, or name a command that the owner can run."""

MAX_COMMANDS = 6
"""Commands that the status may ask for, one after the other."""

_JUMP = 27.0
_JUMPS_AFTER = 45.0
"""Seconds without a change after which time is skipped, since an idle cluster costs CPU time too."""

_CHANGES_NOTHING = re.compile(r"kairos (status|doctor|logs|rollout status|backup download|(backup|volume|node) list)\b")
_GIVES_UP = re.compile(r"kairos (?:node remove|rollout resume .*--skip) (\S+)")
_NAMED_BACKUP = re.compile(r"The newest that is online, .*: kairos (volume restore .*)")
_PLACEHOLDER = re.compile(r"\b[A-Z]{2,}\b")

_RISKS = ("two-etcd-members",)
"""The problems that a removal of a master leaves on purpose. The invariants require that the status names them."""


async def follow_advice(world: World, command: Sequence[str]) -> None:
    """Return when the status is healthy, and shows no work in progress. Raises Violation.

    `command` is the interrupted one, from which the owner takes the arguments that the advice leaves open.
    """
    followed: list[str] = []
    last: object = None
    began = changed = time.monotonic()
    while True:
        status = await world.laptop.get("status")
        problems = _problems(status)
        now = time.monotonic()
        if (summary := re.sub(r"\d+", "", str(problems))) != last:  # without the durations
            last = summary
            changed = now
        if not problems and now - changed >= HEALTHY_FOR:
            return
        if problems and status and now - changed >= HESITATION and (advice := _choose(world, status, followed)):
            if len(followed) == MAX_COMMANDS:
                raise Violation("\n".join(["the advice of the status does not end its problems:", *problems]))
            followed.append(advice)
            await _run(world, advice, command)
            began = changed = time.monotonic()
        elif now - began > LONGEST_WAIT:
            raise Violation("\n".join(["the status names no command that ends its problems:", *problems]))
        elif now - changed > _JUMPS_AFTER:
            await pass_time(world, _JUMP)
        else:
            await asyncio.sleep(world.pause)


def _problems(status: Row | None) -> list[str]:
    if status is None:
        return complaints_of(status)
    risks = tuple(each["message"] for each in _findings(status) if each["code"] in _RISKS)
    complaints = [each for each in complaints_of(status) if not each.startswith(risks)]
    return [*complaints, *(f"in progress: {each['title']}: {each['message']}" for each in status["activities"])]


def _findings(status: Row) -> list[Row]:
    return [status["verdict"], *status["findings"]]


def _choose(world: World, status: Row, followed: Sequence[str]) -> str | None:
    """Return the first advice that was followed least often, so that an alternative gets its turn."""
    return min(_advice(world, status), key=followed.count, default=None)


def _advice(world: World, status: Row) -> Iterator[str]:
    """Yield the commands that change something, except those that give up a machine that is well."""
    lost = [name for name, host in world.hosts.items() if not host.is_on]
    for finding in _findings(status):
        for command in finding["commands"] if finding["code"] not in _RISKS else ():
            if not command.startswith("kairos ") or _CHANGES_NOTHING.match(command):
                continue
            if (given_up := _GIVES_UP.match(command)) is None:
                yield command
            elif given_up[1] == "NODE":
                yield from (command.replace("NODE", name) for name in lost)
            elif given_up[1] not in (host.name for host in world.live):
                yield command


async def _run(world: World, advice: str, interrupted: Sequence[str]) -> None:
    world.terminal.note(f"  the status advises: {advice}")
    words = shlex.split(advice)[1:]
    if _PLACEHOLDER.search(advice) and words[0] == interrupted[0]:
        words = list(interrupted)
    if words[:2] == ["upgrade", "kubernetes"] and "--from" not in words:  # the lab has no internet
        words += ["--from", world.release(words[2])]
    if "--yes" not in words and "--yes" in await world.terminal.read(*words, "--help"):
        words.append("--yes")
    outcome = await world.terminal.attempt(*words)
    if outcome.code and (instead := _NAMED_BACKUP.search(outcome.text)):
        await world.terminal.attempt(*instead[1].split(), "--yes")
    elif outcome.code and "name one from: kairos backup list" in outcome.text:
        newest = json.loads(await world.terminal.read("backup", "list", "--json"))[0]
        await world.terminal.attempt("restore", newest["id"], "--yes")
    elif outcome.code and "kairos restore PLACE" in outcome.text and interrupted[0] == "restore":
        await world.terminal.attempt(*interrupted[: interrupted.index("--to")], "--yes")


async def scrap_removed_machines(world: World) -> None:
    """Stop expecting the lost machines that the cluster has given up."""
    members = {each["name"] for each in await world.members() if each["state"] != "removed"}
    for host in [each for each in world.hosts.values() if not each.is_on and each.name not in members]:
        await membership.forget(world, host)
