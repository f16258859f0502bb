"""Runs the main command of a step. If a fault strikes meanwhile, the operator sees the work through afterwards."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection

from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.terminal import Outcome
from kairos_testing.lifecycle.world import World

RETRY = 5.0
"""Seconds until the operator repeats a command that a fault has broken."""


async def attempt(
    world: World, *words: str, seconds: float, needs: Collection[Host] = (), on: Host | None = None
) -> Outcome:
    """Run a command that may fail. The step's fault strikes within `seconds`, and destroys no machine in `needs`."""
    fault = world.fault
    world.fault = None
    if fault is None:
        return await world.terminal.attempt(*words, on=on)
    bystanders = [host for host in await world.workers() if host not in needs]
    process, ending = await world.terminal.start(*words, on=on)
    try:
        await asyncio.wait([ending], timeout=world.random.uniform(0.2, seconds * world.slowdown))
        await fault(world, process, bystanders)
        return await ending
    finally:
        ending.cancel()


async def perform(
    world: World,
    *words: str,
    seconds: float = 2.0,
    needs: Collection[Host] = (),
    again: Callable[[], Awaitable[Outcome]] | None = None,
    on: Host | None = None,
) -> str:
    """Run a command that must succeed, and return its output. Raises Violation.

    It may fail only if a fault strikes, as in `attempt`. Then it is repeated, or `again` is called, until it succeeds.
    The fault may also outlast the command, so this returns only when a master is ready for the next one.
    """
    may_fail = world.fault is not None
    outcome = await attempt(world, *words, seconds=seconds, needs=needs, on=on)
    deadline = time.monotonic() + world.patience
    while may_fail and outcome.code and time.monotonic() < deadline:
        await asyncio.sleep(RETRY)
        outcome = await (again() if again else world.terminal.attempt(*words, on=on))
    output = outcome.require_success()
    if may_fail:
        await world.until("a master is ready after the fault", world.has_ready_master)
    return output


async def roll_out(
    world: World, kind: str, *words: str, seconds: float, prepare_again: Callable[[], Awaitable[None]] | None = None
) -> None:
    """Run a command that starts a rollout of this kind, until the rollout is complete. Raises Violation.

    `prepare_again` is called if the repeated command says that a fault has undone the operator's preparation.
    """
    before = await world.rollout(kind)

    async def again() -> Outcome:
        rollout = await world.rollout(kind)
        if rollout is None or (before and rollout["id"] == before["id"]):
            outcome = await world.terminal.attempt(*words)
            if outcome.code and prepare_again and "run this command again" in outcome.text:
                await prepare_again()
            return outcome
        if rollout["status"] == "halted":
            return await world.terminal.attempt("rollout", "resume", kind)
        return await world.terminal.attempt("rollout", "status", kind, "--watch")

    await perform(world, *words, seconds=seconds, again=again)
