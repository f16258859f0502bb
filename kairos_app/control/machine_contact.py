"""Lets a bridge reach one machine of its network, and bring its ledger up to date from that machine."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any

from kairos_app.control.token_orders import fetch_inherited
from kairos_core.agent.agent import Node
from kairos_core.errors import ProtocolError, StoreError, TransportError
from kairos_core.model import PeerId
from kairos_core.runtime.relay_search import confirm_alive

logger = logging.getLogger(__name__)

SEARCH_TIME = 5.0
"""Seconds to try while all machines count as offline. A higher value makes a command without contact wait longer."""

LONGEST_WAIT = 25.0
"""Seconds to try while a machine counts as online: its link or its disk may be slow. A command waits for 30."""

HEAD_START = 1.0
"""Seconds before the next machine is tried as well. A lower value makes needless connections on slow links."""

RETRY_PAUSE = 0.25
"""Seconds between a failed attempt and the next one."""

ROLL_CALL = 1.0
"""Seconds for the other machines to answer after the bridge was out of contact."""

MAX_CALLED = 64
"""Machines in that roll call. A higher value sends a larger burst of pings."""


def known_machines(node: Node) -> list[PeerId]:
    """Return the network's nodes, best contact first: online ones, then those of this cluster, then masters."""
    host = node.job_host
    masters = host.cluster.masters if host.cluster else ()
    cluster = host.me.cluster
    machines = [each for each in host.members() if not node.leases.is_bridge_peer(each.peer)]
    machines.sort(key=lambda each: (not each.alive, each.cluster != cluster, each.peer not in masters))
    return [each.peer for each in machines]


async def first_success(
    node: Node,
    machines: Callable[[], Sequence[PeerId]],
    attempt: Callable[[PeerId], Coroutine[Any, Any, bool]],
    deadline: float,
) -> PeerId | None:
    """Call `attempt` for one machine after the other, and return the first for which it returns True.

    A slow attempt continues beside the next ones, as in RFC 8305. One that cannot connect is repeated; one that returns
    False is not. Return None if no machine is left to wait for, or at the monotonic time `deadline`.
    """
    search_until = time.monotonic() + SEARCH_TIME
    running: dict[asyncio.Task[bool], PeerId] = {}
    tried_at: dict[PeerId, float] = {}
    declined: set[PeerId] = set()
    try:
        while (now := time.monotonic()) < deadline:
            left = [peer for peer in machines() if peer not in declined]
            if (declined and not left) or (now > search_until and not any(map(node.job_host.is_alive, left))):
                break
            if idle := [peer for peer in left if peer not in running.values()]:
                peer = min(idle, key=lambda each: tried_at.get(each, float("-inf")))
                tried_at[peer] = now
                running[asyncio.create_task(attempt(peer))] = peer
            for task in await _next_results(list(running)):
                peer = running.pop(task)
                try:
                    if task.result():
                        return peer
                    declined.add(peer)
                except (TransportError, ProtocolError) as error:
                    logger.debug("no contact with %s: %s", peer.short, error)
                    await asyncio.sleep(RETRY_PAUSE)
        return None
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)


async def _next_results(tasks: Sequence[asyncio.Task[bool]]) -> list[asyncio.Task[bool]]:
    """Return the attempts that have ended, as soon as one has, or after HEAD_START."""
    if tasks:
        await asyncio.wait(tasks, timeout=HEAD_START, return_when=asyncio.FIRST_COMPLETED)
    else:
        await asyncio.sleep(RETRY_PAUSE)
    return [task for task in tasks if task.done()]


async def catch_up(node: Node) -> bool:
    """Exchange the ledger with one machine, and apply the orders in it. Return False if no machine answers."""

    async def sync(peer: PeerId) -> bool:
        await node.sessions.sync_with(peer)
        return True

    was_away = not any(map(node.job_host.is_alive, known_machines(node)))
    if await first_success(node, lambda: known_machines(node), sync, time.monotonic() + LONGEST_WAIT) is None:
        return False
    await node.trust.save()
    if was_away:
        await _call_roll(node)
    if node.clone_detection.is_certain.is_set():
        with suppress(StoreError):  # the controller reports it, and tries again
            await node.reconciler.run_once()  # or the next request would go to a former master
    await fetch_inherited(node)
    return True


async def _call_roll(node: Node) -> None:
    """Ask the machines that count as offline, so that no command plans around a machine that runs."""
    silent = [peer for peer in known_machines(node) if not node.job_host.is_alive(peer)]
    with suppress(TimeoutError):
        async with asyncio.timeout(ROLL_CALL), asyncio.TaskGroup() as tasks:
            for peer in silent[:MAX_CALLED]:
                tasks.create_task(confirm_alive(node.driver, peer))
