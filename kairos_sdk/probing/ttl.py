"""Chooses a TTL with which datagrams pass all NATs of this site, and expire before they reach their destination.

So the destination sees no port scan. Its router also cannot track the datagrams, which would occupy the very ports that
the dialer needs. Sources: ip(7) on IP_RECVERR, RFC 792.
"""

from __future__ import annotations

import asyncio
import socket
import struct
import sys
from collections.abc import Mapping
from contextlib import ExitStack, suppress

from kairos_sdk.probing.requests import is_public

DEFAULT_TTL = 3
"""Passes a home router and one NAT right behind it."""

MAX_TTL = 8

REPLY_TIME = 0.3
"""Seconds to wait for the routers' ICMP messages."""

_TRACEROUTE_PORT = 33434
_IP_RECVERR = 11
_TIME_EXCEEDED = 11
_ERROR = struct.Struct("5xB14x4s")  # the ICMP type in sock_extended_err, and the IP in the sockaddr_in after it


def choose_ttl(routers: Mapping[int, str], target: str) -> int:
    """Return the TTL for a target. `routers` has the address at which each TTL has expired, where that is known."""
    distance = min((ttl for ttl, router in routers.items() if router == target), default=MAX_TTL + 1)
    before = [ttl for ttl in sorted(routers) if ttl < distance]
    public = [ttl for ttl in before if is_public(routers[ttl])]
    if public:
        return max(public[:2])  # the first may be the carrier's NAT itself
    return max(1, min(max(DEFAULT_TTL, max(before, default=0) + 1), distance - 1))


async def find_ttl(target: str) -> int:
    """Trace the first hops toward an IPv4 address, and choose the TTL. Raises OSError."""
    routers: dict[int, str] = {}
    if sys.platform == "linux":  # other systems have no IP_RECVERR
        with ExitStack() as stack:
            sockets = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(MAX_TTL)]
            for ttl, udp in enumerate(sockets, 1):
                udp.setblocking(False)
                udp.setsockopt(socket.IPPROTO_IP, _IP_RECVERR, 1)
                udp.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, ttl)
                udp.connect((target, _TRACEROUTE_PORT))
                udp.send(b"\0")
            await asyncio.sleep(REPLY_TIME)
            for ttl, udp in enumerate(sockets, 1):
                with suppress(BlockingIOError):
                    for _, _, error in udp.recvmsg(1, 256, socket.MSG_ERRQUEUE)[1]:
                        kind, router = _ERROR.unpack_from(error)
                        if kind == _TIME_EXCEEDED or socket.inet_ntoa(router) == target:
                            routers[ttl] = socket.inet_ntoa(router)
    return choose_ttl(routers, target)
