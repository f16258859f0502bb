"""The condition `directory`: the outside copy is on a NAS, which all machines have mounted, and one of them writes.

If that machine goes, Kairos must say so, unless its replacement continues the copy. The operator then chooses another.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial

from kairos_testing.lifecycle import notifications
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.steps import outside_copy
from kairos_testing.lifecycle.world import World


@asynccontextmanager
async def directory(world: World) -> AsyncIterator[Callable[[Move], AbstractAsyncContextManager[None]]]:
    """The steps that set up the copy use a directory, and name a machine for it."""
    world.share = world.new_path("nas")
    world.share.mkdir()
    yield partial(_copy_never_ends_in_silence, world)


@asynccontextmanager
async def _copy_never_ends_in_silence(world: World, move: Move) -> AsyncIterator[None]:
    """After the loss of its machine, a command of that move has named the directory, or the status does."""
    first = len(world.terminal.outputs)
    yield
    mirror = world.model.definition.mirror
    if mirror is None or not mirror.lacks_writer(host.disk for host in world.hosts.values()):
        return

    async def is_named() -> bool:
        said = [*world.terminal.outputs[first:], await world.terminal.read("status", "--verbose")]
        return any(mirror.url in each for each in said)

    try:
        await world.until("Kairos names the copy", is_named)
    except Violation:
        raise Violation(f"copy_never_ends_in_silence: nothing says that no machine writes {mirror.url}") from None
    began = time.time()
    await outside_copy.set_up(world)
    await check(world)
    notifications.record_move(world, began, is_troubled=True, restarts_agents=True)
