"""Asks DHT nodes where they see another UDP socket of this machine: a NAT may give each socket another port."""

from __future__ import annotations

import asyncio
import secrets
import socket
from collections.abc import Sequence
from contextlib import suppress

from kairos_core import Address, ProtocolError
from kairos_discovery_dht.krpc import ID, Reply, decode_message, encode_query

ASKED = 6
"""Nodes asked. Two must agree, so more are asked than needed: some no longer answer."""

REPLY_TIMEOUT = 0.4
"""Seconds to wait for the replies of DHT nodes. Raising it finds the address on slower links; a network starts so much
later where no node answers."""


async def ask_mirrors(udp: socket.socket, nodes: Sequence[Address], agreeing: int = 2) -> Address | None:
    """Return the external address of a bound socket on which that many nodes agree; None where none do.

    Other datagrams that arrive meanwhile are lost.
    """
    loop, transaction = asyncio.get_running_loop(), secrets.token_bytes(4)
    query = encode_query(transaction, secrets.token_bytes(ID), b"ping", {})
    told: dict[str, Address] = {}
    was_blocking = udp.getblocking()
    udp.setblocking(False)
    try:
        for node in nodes[:ASKED]:
            with suppress(OSError):
                udp.sendto(query, _name(node, udp.family))
        with suppress(TimeoutError, OSError):
            async with asyncio.timeout(REPLY_TIMEOUT):
                while True:
                    data, source = await loop.sock_recvfrom(udp, 2048)
                    with suppress(ProtocolError):
                        reply = decode_message(data)
                        if isinstance(reply, Reply) and reply.transaction == transaction and reply.seen is not None:
                            told[source[0]] = reply.seen
                            if list(told.values()).count(reply.seen) >= agreeing:
                                return reply.seen
    finally:
        udp.setblocking(was_blocking)
    return None


def _name(address: Address, family: int) -> tuple[str, int]:
    """Return the form in which a socket of this family takes an address."""
    is_mapped = family == socket.AF_INET6 and not address.is_ipv6
    return f"::ffff:{address.host}" if is_mapped else address.host, address.port
