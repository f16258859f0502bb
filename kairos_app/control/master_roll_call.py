"""Asks the masters for their present state, before one of them is given up.

The failure detector needs seconds to notice that a machine has stopped, and gossip needs time too. The previous command
of a script may have ended a moment ago. A purge announces itself before it asks, so of two at the same time, at least
one learns of the other.
"""

import asyncio
import logging
import time
from collections.abc import Collection

from kairos_core.agent.agent import Node
from kairos_core.cluster.masters import roles
from kairos_core.errors import ProtocolError, TransportError
from kairos_core.ledger.buckets import VALUES
from kairos_core.model import PeerId

logger = logging.getLogger(__name__)

ANSWER_TIME = 7.0
"""Seconds for a master to answer. A lower value takes one on a slow line for stopped. A command waits for 10."""

PURGE_KEY = "purge-{}"
"""With a master's peer id, the key of the ledger value that has the Unix time at which its purge has begun."""

PURGE_TIME = 600.0
"""Seconds for which an announced purge counts. Its command may have been killed before it could stop the agent."""


async def find_silent_masters(node: Node, subjects: Collection[str]) -> frozenset[PeerId]:
    """Exchange the ledger with each master that counts as online, and return those that do not answer or will go.

    `subjects` are the peer ids of the machines to give up. Nobody is asked unless one of them is among several masters.
    """
    view = node.reconciler.look()
    decision = node.reconciler.actions.decision
    masters = roles.masters(view, decision) if decision else set()
    if len(masters) < 2 or not any(str(peer) in subjects for peer in masters):
        return frozenset()
    others = sorted((masters & view.alive) - {view.me})
    answers = await asyncio.gather(*(_answers(node, peer) for peer in others))
    silent = {peer for peer, has_answered in zip(others, answers, strict=True) if not has_answered}
    return frozenset(silent.union(peer for peer in others if _is_being_purged(node, peer)))


def _is_being_purged(node: Node, master: PeerId) -> bool:
    entry = node.driver.get(VALUES, PURGE_KEY.format(master))
    announced = entry.decoded() if entry and entry.author == master else None
    return isinstance(announced, int) and time.time() - PURGE_TIME < announced < time.time() + PURGE_TIME


async def _answers(node: Node, master: PeerId) -> bool:
    try:
        async with asyncio.timeout(ANSWER_TIME):
            await node.sessions.sync_with(master)
    except (TransportError, ProtocolError, TimeoutError) as error:
        logger.debug("the master %s does not answer: %r", master.short, error)
        return False
    return True
