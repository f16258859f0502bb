"""Asks DHT nodes for the external address of another local UDP socket, since a NAT maps each socket separately."""

from __future__ import annotations

import asyncio
import secrets
import socket
from collections.abc import Sequence
from contextlib import suppress

from kairos_core import Address, ProtocolError
from kairos_discovery_dht.krpc import ID, Reply, decode_message, encode_query

ASKED = 6
"""Number of nodes to query. Only two must agree, but some may no longer respond."""

REPLY_TIMEOUT = 0.4
"""Seconds to wait for replies. A higher value works on slower links, but delays network startup if no node replies."""


async def query_external_address(udp: socket.socket, nodes: Sequence[Address], agreeing: int = 2) -> Address | None:
    """Ask DHT nodes for a socket's external address. Return None unless enough nodes (`agreeing`) report the same one.

    Other datagrams that arrive meanwhile are lost.
    """
    loop = asyncio.get_running_loop()
    transaction = secrets.token_bytes(4)
    query = encode_query(transaction, secrets.token_bytes(ID), b"ping", {})
    reported: dict[str, Address] = {}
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
                            reported[source[0]] = reply.seen
                            if list(reported.values()).count(reply.seen) >= agreeing:
                                return reply.seen
    finally:
        udp.setblocking(was_blocking)
    return None


def _name(address: Address, family: int) -> tuple[str, int]:
    """Convert an address to the tuple format that sockets of the given address family accept."""
    is_mapped = family == socket.AF_INET6 and not address.is_ipv6
    return f"::ffff:{address.host}" if is_mapped else address.host, address.port
