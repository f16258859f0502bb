"""Asks DHT nodes for the external address of another local UDP socket, since a NAT maps each socket separately."""

from __future__ import annotations

import asyncio
import secrets
import socket
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import closing, suppress

from kairos_core import Address, ProtocolError
from kairos_discovery_dht.krpc import ID, Reply, decode_message, encode_padded_query

ASKED = 6
"""Number of nodes to query. Only two must agree, but some may no longer respond."""

REPLY_TIMEOUT = 0.4
"""Seconds to wait for replies. A higher value works on slower links, but delays network startup if no node replies."""

PING_SIZE = 80
"""Bytes of a query. A Kairos node sends no more than it gets, and a reply with an IPv6 address has 74."""


async def query_external_address(udp: socket.socket, nodes: Sequence[Address], agreeing: int = 2) -> Address | None:
    """Ask DHT nodes for a socket's external address. Return None unless enough hosts (`agreeing`) report the same one.

    The socket may be in use: the queries and replies pass through other sockets on its port.
    """
    one_per_host = {node.host: node for node in nodes[:ASKED]}.values()
    queries = [asyncio.create_task(_ask(udp, node)) for node in one_per_host]
    reports = Counter[Address]()
    try:
        for query in asyncio.as_completed(queries):
            if (seen := await query) is not None:
                reports[seen] += 1
                if reports[seen] >= agreeing:
                    return seen
    finally:
        for each in queries:
            each.cancel()
        await asyncio.gather(*queries, return_exceptions=True)
    return None


async def _ask(udp: socket.socket, node: Address) -> Address | None:
    """Return the address at which one DHT node sees the socket's port, or None if the node does not tell in time."""
    transaction = secrets.token_bytes(4)
    with suppress(OSError, TimeoutError), closing(socket.socket(udp.family, socket.SOCK_DGRAM)) as own:
        _connect_from_port_of(udp, own, node)
        own.send(encode_padded_query(transaction, secrets.token_bytes(ID), b"ping", {}, PING_SIZE))
        async with asyncio.timeout(REPLY_TIMEOUT):
            while True:
                with suppress(ProtocolError):
                    reply = decode_message(await asyncio.get_running_loop().sock_recv(own, 2048))
                    if isinstance(reply, Reply) and reply.transaction == transaction:
                        return reply.seen
    return None


def _connect_from_port_of(udp: socket.socket, own: socket.socket, node: Address) -> None:
    """Bind `own` to the port of `udp`, and connect it, so that it receives only the node's datagrams. Raises OSError.

    Unlike SO_REUSEADDR, SO_REUSEPORT shares a port only among the sockets of one user. Source: socket(7).
    """
    if sys.platform == "win32":
        raise OSError("Windows has no SO_REUSEPORT")
    own.setblocking(False)
    if udp.family == socket.AF_INET6:
        own.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    own.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    was_shared = udp.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT)
    udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    try:
        own.bind(udp.getsockname())
        own.connect(_name(node, udp.family))
    finally:
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, was_shared)


def _name(address: Address, family: int) -> tuple[str, int]:
    """Convert an address to the tuple format that sockets of the given address family accept."""
    is_mapped = family == socket.AF_INET6 and not address.is_ipv6
    return f"::ffff:{address.host}" if is_mapped else address.host, address.port
