"""Finds the members that reach a peer right now, with the indirect pings that every version answers.

Nothing is sent or stored until a stream needs a relay, so there are no routes that could be outdated.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Collection, Iterable
from contextlib import aclosing, suppress

from kairos_core.gossip.echo import EchoReply, EchoRequest
from kairos_core.gossip.membership import MemberState
from kairos_core.model import PeerId
from kairos_core.runtime.gossip_driver import GossipDriver

ROUNDS = ((3, 0.4), (8, 0.6), (16, 1.0), (64, 1.0))
"""How many members are asked in each round, at four datagrams each, and the seconds to wait for an answer."""

UNMETERED_ROUNDS = 2
"""Rounds in which members on metered links are not asked, unless there are no others."""


def rank_relays(target: MemberState, alive: Collection[MemberState]) -> list[MemberState]:
    """Return the members that might relay to `target`, best first.

    After those that are known to relay come the distant ones: a neighbour is behind the same router as this node.
    """
    witnesses = {member.witness for member in alive}
    direct = (member for member in alive if member is not target and member.witness is None)
    return sorted(direct, key=lambda it: (it is not target.witness, it not in witnesses, -(it.round_trip or 0.0)))


async def search_paths(driver: GossipDriver, target: MemberState) -> AsyncGenerator[MemberState]:
    """Yield each member that passes a ping on to `target`, and `target` itself if it answers directly."""
    membership = driver.gossip.membership
    replies = asyncio.Queue[EchoReply]()
    nonces = list[int]()
    found = set[PeerId]()

    def ping_through(helpers: Iterable[MemberState | None]) -> None:
        driver.tick()
        for helper in helpers:
            request = EchoRequest(target=target, helper=helper, sent_at=driver.replica.now, on_reply=replies.put_nowait)
            nonces.append(driver.gossip.send_echo(request, driver.replica.unix_now))
        driver.flush()

    try:
        for number, (count, timeout) in enumerate(ROUNDS):
            relays = [each for each in rank_relays(target, membership.alive()) if each.peer not in found]
            if not relays:
                return
            if number < UNMETERED_ROUNDS:
                relays = [each for each in relays if not each.is_metered] or relays
            ping_through([None, *relays[:count]])
            while reply := await _next_reply(replies, timeout):
                member = membership.members.get(reply.helper or target.peer)
                if member is not None and member.peer not in found:
                    found.add(member.peer)
                    yield member
    finally:
        for nonce in nonces:
            driver.gossip.echoes.pop(nonce, None)


async def confirm_alive(driver: GossipDriver, peer: PeerId) -> None:
    """Count a peer as alive as soon as another member reaches it. The failure detector needs some seconds for that."""
    target = driver.gossip.membership.members.get(peer)
    if target is None:
        return
    async with aclosing(search_paths(driver, target)) as paths:
        async for relay in paths:
            if relay is not target:
                driver.tick()
                driver.gossip.reached_through(peer, relay, driver.replica.now)
                driver.flush()
                return


async def _next_reply(replies: asyncio.Queue[EchoReply], timeout: float) -> EchoReply | None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            return await replies.get()
    return None
