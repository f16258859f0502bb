"""Receives the kernel's netlink notifications, and selects the relevant ones without decoding them.

A Kubernetes node gets thousands of notifications about pods and Services. Each is dismissed by a few bytes, in about a
microsecond. Sources: linux/rtnetlink.h, netconf.h, fib_rules.h, netfilter/nfnetlink.h and netfilter/nf_tables.h.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress

from kairos_core.host.lan_interfaces import has_lan_name
from kairos_core.host.netlink import MAIN_TABLE, PROTOCOL
from kairos_sdk.kernel.state import DesiredState
from kairos_sdk.kernel.sysctls import is_loose

ROUTING = 0, (1, 5, 7, 8, 9, 11, 19, 24, 25)
"""NETLINK_ROUTE, and the groups (RTNLGRP_*) for links, and for IP addresses, routes, rules and sysctls."""
NFTABLES = 12, (7,)
"""NETLINK_NETFILTER and NFNLGRP_NFTABLES."""

BUFFER = 4 << 20
"""Bytes of notifications that may queue up. An overflow costs one unnecessary reconciliation."""

_SO_RCVBUFFORCE = 33

# RTM_NEW* in linux/rtnetlink.h. Each RTM_DEL* is one more.
_LINK = 16
_ADDRESS = 20
_ROUTE = 24
_RULE = 32
_NETCONF = 80

_REPLACE = 0x100  # NLM_F_REPLACE
_RTA_OIF = 4
_FRA_PROTOCOL = 21
_TABLE_ATTRIBUTE = 1  # the attribute with the table's name in a message of nftables
_CONNECTED = socket.AF_INET, MAIN_TABLE, 2  # family, table and protocol (RTPROT_KERNEL)
_OWN_RULE = struct.pack("=HHB", 5, _FRA_PROTOCOL, PROTOCOL)


class Subscription:
    """Calls `receive` in the event loop with each netlink datagram, or with None if notifications were lost."""

    def __init__(self, source: tuple[int, tuple[int, ...]], receive: Callable[[bytes | None], None]) -> None:
        """Subscribe to ROUTING or NFTABLES. Raises OSError."""
        self._receive = receive
        self._loop = asyncio.get_running_loop()
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, source[0])
        try:
            self._socket.bind((0, sum(1 << group - 1 for group in source[1])))
        except OSError:
            self._socket.close()
            raise
        with suppress(OSError):  # not permitted in a user namespace
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, BUFFER)
        self._loop.add_reader(self._socket, self.drain)

    def drain(self) -> None:
        """Deliver the queued notifications now."""
        for _ in range(BUFFER // 512):  # more than the queue holds, but finite during a flood
            try:
                self._receive(self._socket.recv(1 << 16))
            except BlockingIOError:
                return
            except OSError:  # ENOBUFS
                self._receive(None)

    def close(self) -> None:
        self._loop.remove_reader(self._socket)
        self._socket.close()


class RoutingFilter:
    """Decides whether an rtnetlink notification may concern a desired state."""

    def __init__(self, desired: DesiredState) -> None:
        self._desired = desired
        self._indexes = {link.index for link in desired.links}
        self._names = {route.interface for route in desired.routes} | {link.name for link in desired.links}
        self._sources = {route.source.packed for route in desired.routes if route.source}
        self._protocols = {PROTOCOL, *desired.protocols}
        self._has_gateways = any(route.gateway for route in desired.routes)
        self._hops = [struct.pack("=HHI", 8, _RTA_OIF, index) for index in self._indexes]

    def matches(self, message: bytes) -> bool:
        """Return True if the kernel must be compared with the desired state again."""
        kind, flags, index = struct.unpack_from("=4xHH12xi", message)
        kind &= ~1
        if kind == _ROUTE:  # the kernel does not announce which route a new one has replaced
            is_ours = message[21] in self._protocols or any(hop in message for hop in self._hops)
            is_connected = (message[16], message[20], message[21]) == _CONNECTED  # a gateway may be reachable again
            return is_ours or bool(flags & _REPLACE) or (is_connected and self._has_gateways)
        if kind == _RULE:
            return _OWN_RULE in message
        if kind == _NETCONF:
            return self._is_relevant_sysctl(struct.unpack_from("=i", message, 24)[0])
        # IPv4 routes vanish without a notification when their interface goes down or their source address is deleted.
        is_source = kind == _ADDRESS and any(source in message for source in self._sources)
        return kind in (_LINK, _ADDRESS) and (is_source or index in self._indexes or _name(index) in self._names)

    def _is_relevant_sysctl(self, index: int) -> bool:
        if index < 0 or index in self._indexes:  # negative: `all` and `default`
            return True
        name = _name(index)
        if name is None:
            return False
        return is_loose(self._desired, name) or (bool(self._desired.forwarded) and has_lan_name(name))


def transactions(datagram: bytes, table: str) -> Iterator[bytes]:
    """Yield an ID of the transaction for each nftables notification about a table with this name."""
    attribute = struct.pack("=HH", len(table) + 5, _TABLE_ATTRIBUTE) + table.encode() + b"\0"
    start = 0 if attribute in datagram else len(datagram)
    while start < len(datagram):
        end = start + (struct.unpack_from("=I", datagram, start)[0] + 3 & ~3)
        if datagram.startswith(attribute, start + 20):
            yield datagram[start + 12 : start + 16] + datagram[start + 18 : start + 20]  # the sender and the generation
        start = end


def _name(index: int) -> str | None:
    try:
        return socket.if_indextoname(index)
    except OSError:  # the interface is gone
        return None
