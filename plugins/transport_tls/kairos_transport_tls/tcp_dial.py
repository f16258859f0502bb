"""Opens the TCP connection of a stream: resolves the host name, and tries its addresses."""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_network

from kairos_core import Address
from kairos_transport_tls.sockets import parse_host, to_kernel

type SocketAddress = tuple[str, int] | tuple[str, int, int, int]

MAX_ADDRESSES = 4
"""Maximum addresses of a host name that are tried. They share the timeout, so more would leave each too little time."""

MAX_SEGMENT = 1220
"""Bytes in a TCP segment across the internet. Like our datagrams, it fits the IPv6 minimum MTU of 1280. Some mobile
links and tunnels drop larger packets silently (RFC 2923, 2.1), so that a stream would hang although pings work."""

_LOCAL_RANGES = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "127.0.0.0/8", "fc00::/7", "fe80::/10", "::1/128")
_LOCAL = tuple(map(ip_network, _LOCAL_RANGES))


async def connected(targets: Sequence[SocketAddress], seconds: float) -> tuple[socket.socket, SocketAddress]:
    """Try the addresses in order; return the first connected TCP socket and its address. Raises OSError."""
    failure = OSError("the host name has no address")
    for target in targets:
        try:
            async with asyncio.timeout(seconds / len(targets)):
                return await _connect(target), target
        except OSError as error:
            failure = error
    raise failure


async def _connect(target: SocketAddress) -> socket.socket:
    connection = socket.socket(socket.AF_INET6 if len(target) == 4 else socket.AF_INET, socket.SOCK_STREAM)
    try:
        connection.setblocking(False)
        _limit_segments(connection, target[0])
        await asyncio.get_running_loop().sock_connect(connection, target)
    except BaseException:
        connection.close()
        raise
    return connection


def _limit_segments(connection: socket.socket, host: str) -> None:
    """Apply MAX_SEGMENT before connecting. The SYN announces it, so it holds in both directions."""
    ip = parse_host(host)
    if ip is not None and not any(ip in network for network in _LOCAL):
        with suppress(OSError, AttributeError):  # not every system can set it
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, MAX_SEGMENT)


async def resolve(address: Address) -> list[SocketAddress]:
    """Return up to `MAX_ADDRESSES` addresses of a host. Raises OSError if the name does not resolve."""
    ip = parse_host(address.host)
    if ip is not None:
        return [to_kernel(ip, address.port)]
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    # Keep the resolver's order but alternate the families, so that IPv4 is tried next if IPv6 is broken.
    seen: Counter[int] = Counter()
    ranked: list[tuple[int, SocketAddress]] = []
    for family, _, _, _, target in found:
        seen[family] += 1
        ranked.append((seen[family], target))  # type: ignore[arg-type]  # typeshed includes other families
    return [target for _, target in sorted(ranked, key=lambda pair: pair[0])][:MAX_ADDRESSES]
