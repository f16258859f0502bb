"""For authors of engines whose tests run processes: checks of how a master expels a node from the cluster.

The machines are those of `machines`.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable

from kairos_core.errors import EngineError
from kairos_core.interfaces import Engine
from kairos_core.kubernetes.drain import Kubectl
from kairos_core.model import EngineState, Role
from kairos_testing.machines import EngineMachine, M, begun, joined, knows, reached

HELD = r'second cannot be drained: evicting pods/"web".*disruption budget.*--force'
"""The required message for a drain that a budget holds up: the pod, the reason, and the remedy."""

SILENCE_TIMEOUT = 30.0
"""Seconds until a cluster must know that a node is dead; more costs time only where a test fails."""
SILENCE = SILENCE_TIMEOUT  # tests of outside plugins import this name


async def check_expulsion(make: Callable[[str], EngineMachine]) -> None:
    """Check that one of three masters can expel another, and that the expelled one returns as a clean node.

    The three need different addresses if the engine knows members by address.
    """
    first, second, third = make("first"), make("second"), make("third")
    one, join = await begun(first)
    two, three = [await joined(machine, Role.HA, join) for machine in (second, third)]
    for engine in (one, two, three):
        await knows(engine, "first", "second", "third")
    # Meanwhile check that the master is still out: its server would join anew if something started it again.
    await asyncio.gather(two.expel("third"), *(knows(engine, "first", "second") for engine in (one, two)))
    # An agent that was started again while it left has applied nothing.
    await third.engine().remove()
    assert await third.engine().service() is None, "after remove() there must be no service"
    await two.expel("third")  # its server may have joined anew; expelling twice is allowed
    for engine in (one, two):
        await knows(engine, "first", "second")
    again = await joined(third, Role.HA, join)
    for engine in (one, two, again):
        await knows(engine, "first", "second", "third")


async def check_expulsion_of_strangers(machine: EngineMachine) -> None:
    """Check that expelling an unknown node changes nothing in the cluster, whatever its name looks like."""
    engine = machine.engine()
    assert await _refusal(engine, "stranger"), "expel() must be refused where no master runs"
    await engine.apply(machine.plan(Role.CLUSTER_INIT))
    await reached(engine, EngineState.READY)
    for name in ("stranger", "", "--all", "-l=a", "nodes/first", f"{machine.name},x", f"{machine.name} x", "x" * 300):
        await engine.expel(name)
    await knows(engine, machine.name)


async def check_expulsion_of_the_dead(
    make: Callable[[str], M], kubectl: Callable[[M], Kubectl], *arguments: str
) -> None:
    """Check that a dead worker is expelled as soon as the cluster knows that it is dead.

    `kubectl` returns the kubectl of a master. The master's engine gets `arguments`, which may shorten the detection.
    """
    first, worker = make("first"), make("worker")
    engine, join = await begun(first, *arguments)
    working = await joined(worker, Role.WORKER, join)
    service = await working.service()
    assert service is not None, "what was started must be a service"
    await service.stop()
    asked = kubectl(first)
    async with asyncio.timeout(SILENCE_TIMEOUT):
        while not ((node := await asked.node("worker")) and node.is_silent):  # noqa: ASYNC110 - another process
            await asyncio.sleep(0.1)
    await engine.expel("worker")
    assert (await engine.status()).nodes == ("first",), "who is dead must be taken out"


async def check_budget(make: Callable[[str], M], role: Role, argument: str) -> M:
    """Check that an engine deletes no node whose pods a disruption budget holds; return the master that tried.

    The other node has the given role, and is called second. `argument` makes its engine run such a pod.
    """
    first, second = make("first"), make("second")
    engine, join = await begun(first)
    await joined(second, role, join, argument)
    refusal = await _refusal(engine, "second")
    assert re.search(HELD, refusal), f"a drain that is held up must say so, and by what: {refusal or 'nothing'}"
    assert (await engine.status()).nodes == ("first", "second"), "who cannot be drained must stay in the cluster"
    return first


async def _refusal(engine: Engine, name: str) -> str:
    """Expel a node; return the reason of a refusal, "" where there was none."""
    try:
        await engine.expel(name)
    except EngineError as error:
        return str(error)
    return ""
