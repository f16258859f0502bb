"""Sends one ping to a member, and describes the path on which the answer arrived."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from kairos_app.health.peer_paths import DIRECT, RELAYED
from kairos_core.agent.agent import Node
from kairos_core.gossip.echo import EchoReply, EchoRequest
from kairos_core.gossip.membership import MemberState
from kairos_core.gossip.probe_targets import HELPERS
from kairos_core.health.situation import Situation
from kairos_core.model import PeerId

DIRECT_TIMEOUT = 1.0
"""Seconds to wait for a direct answer."""

HELPER_TIMEOUT = 1.5
"""Further seconds to wait for an answer through other members."""


async def ping(node: Node, peer: PeerId) -> dict[str, Any] | None:
    """Ping a member, and return the reply as `api.ping.ReplyShape` describes it, or None if there is no reply."""
    member = node.driver.gossip.membership.members.get(peer)
    reply = await _first_reply(node, member) if member else None
    if reply is None:
        return None
    relay = None
    if reply.helper is not None:
        relay = Situation(node.reconciler.look()).name_of(reply.helper)
    elif reply.source.is_detour:
        relay = node.nat_traversal.relay_to(peer) or "a relay server"
    return {
        "milliseconds": round(1000 * reply.seconds, 2),
        "path": RELAYED if relay else DIRECT,
        "address": None if relay else str(reply.source),
        "relayed_by": relay,
    }


async def _first_reply(node: Node, member: MemberState) -> EchoReply | None:
    """Ping a member at its own address. If the member does not answer, ask other members to pass a ping on."""
    driver = node.driver
    replies = asyncio.Queue[EchoReply]()
    nonces = list[int]()
    known = [member.witness] if member.witness and member.witness.alive else []
    helpers = known or [each for each in driver.gossip.membership.alive() if each is not member][:HELPERS]
    try:
        for senders, timeout in (([None], DIRECT_TIMEOUT), (helpers, HELPER_TIMEOUT)):
            driver.tick()
            for helper in senders:
                now = driver.replica.now
                request = EchoRequest(target=member, helper=helper, sent_at=now, on_reply=replies.put_nowait)
                nonces.append(driver.gossip.send_echo(request, driver.replica.unix_now))
            driver.flush()
            with suppress(TimeoutError):
                return await asyncio.wait_for(replies.get(), timeout)
        return None
    finally:
        for nonce in nonces:
            driver.gossip.echoes.pop(nonce, None)
