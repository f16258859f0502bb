"""Asks a peer how far its transfer is."""

from __future__ import annotations

import asyncio

from kairos_core import PeerId, TransportError
from kairos_sdk.peers.messages import Message, ServiceClient
from kairos_sdk.transfers.watch import TransferState

ANSWER_TIME = 5.0
"""Seconds to wait for the answer. The command that has asked prints nothing meanwhile."""


async def ask_progress(client: ServiceClient, peer: PeerId, request: Message) -> TransferState:
    """Send a request whose answer is a `TransferState`. An offline peer counts as waiting. Raises KairosError."""
    if not client.host.is_alive(peer):
        return TransferState(is_waiting=True)
    try:
        async with asyncio.timeout(ANSWER_TIME):
            return TransferState.from_json(await client.ask(peer, request))
    except TimeoutError:
        raise TransportError(f"the peer has not answered within {ANSWER_TIME:.0f} s") from None
