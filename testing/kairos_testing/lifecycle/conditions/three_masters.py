"""The condition `three-masters`: the first three machines elect each other, so the cluster never had a single master.

A worker joins afterwards. A restore leaves one master, as it does in any other life.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext

from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.world import World


@asynccontextmanager
async def three_masters(world: World) -> AsyncIterator[Callable[[Move], AbstractAsyncContextManager[None]]]:
    """It needs no invariant of its own: each step that changes the masters checks who they are."""
    world.first_masters = 3
    yield lambda move: nullcontext()
