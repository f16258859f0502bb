"""Checks the connectivity between this machine and a peer, in both directions.

A machine that can make outgoing connections but cannot accept incoming ones also counts as disconnected.

{"request": "ping", "call_back": BOOL}
{"is_alive": whether the peer's probes reach the caller, "called_back": whether it could open a stream to the caller}
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from kairos_core import API_PORT, JobHost, KairosError, PeerId, Stream
from kairos_fleet.messages import Message, ask

TIMEOUT = 5.0
"""Seconds for one connection and its answer."""

PROBLEMS = {
    "answers": "they do not answer",
    "is_alive": "their probes do not reach it",
    "called_back": "they cannot connect to it",
    "address": "it cannot reach them through the VPN",
}
"""The names of the checks, and what it means if one fails."""


async def passed_checks(host: JobHost, peer: PeerId) -> list[str]:
    """Return the names of the connectivity checks that succeed for a peer. NAT or a firewall makes some always fail."""
    answer, has_address = await asyncio.gather(_ping(host, peer, call_back=True), _reaches_address(host, peer))
    results = {**(answer or {}), "answers": answer is not None, "address": has_address}
    return [name for name in PROBLEMS if results.get(name) is True]


async def answer_ping(host: JobHost, stream: Stream, request: Message) -> Message:
    """Tell a peer whether this machine reaches it."""
    called_back = request.get("call_back") is True and await _ping(host, stream.peer, call_back=False) is not None
    return {"is_alive": host.is_alive(stream.peer), "called_back": called_back}


async def _ping(host: JobHost, peer: PeerId, *, call_back: bool) -> Message | None:
    with suppress(KairosError, TimeoutError):
        async with asyncio.timeout(TIMEOUT * (1 + call_back)):
            return await ask(host, peer, {"request": "ping", "call_back": call_back})
    return None


async def _reaches_address(host: JobHost, peer: PeerId) -> bool:
    """Return True if the peer answers a TCP connection attempt to its VPN address."""
    address = next((each.address for each in host.members() if each.peer == peer and each.is_in_vpn), None)
    if address is None:
        return False
    try:
        async with asyncio.timeout(TIMEOUT):
            _, writer = await asyncio.open_connection(address, API_PORT)
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    writer.close()
    return True
