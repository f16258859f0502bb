"""Adds and removes the kernel's routes into the tunnel, by rtnetlink. Sources: rtnetlink(7), linux/rtnetlink.h."""

from __future__ import annotations

import errno
import os
import socket
import struct
import time
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import TypeAlias

from kairos_core import Prefix, is_within
from kairos_net_vpn.host import netlink
from kairos_net_vpn.host.netlink import ACK, CREATE, EXCLUSIVE, REPLACE, attribute, send

Source: TypeAlias = IPv4Address | IPv6Address | None
"""The preferred source address of a route; None lets the kernel choose."""

PROTOCOL = 75
"""The protocol number that marks Kairos' routes (`ip route show proto 75`). 16 to 255 are free for programs, and no
other program that we know uses 75."""

_RTM_NEWROUTE, _RTM_DELROUTE, _RTM_GETROUTE = 24, 25, 26
_RTA_DST, _RTA_OIF, _RTA_PREFSRC = 1, 4, 7
_MAIN_TABLE, _SCOPE_LINK, _SCOPE_NOWHERE, _UNICAST = 254, 253, 255, 1
_ROUTE = struct.Struct("=8BI")
_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}

PREVIOUS_ROUTES_KEPT = 30.0
"""Seconds for which the previous agent's routes stay although no node offers them: an agent that has just started does
not know all peers yet. Raising it sends packets for longer to networks that no peer carries any more."""


class KernelRoutes:
    """Kairos' routes through one interface. The kernel deletes them with it; routes of others are never changed."""

    def __init__(self, interface: str) -> None:
        self._interface = interface
        self._index = 0
        self._installed: dict[Prefix, Source] = {}
        self._previous: set[Prefix] = set()  # made by the previous agent; kept for PREVIOUS_ROUTES_KEPT
        self._keep_until = 0.0

    def update(self, wanted: Mapping[Prefix, Source], pods: Iterable[Prefix] = ()) -> dict[Prefix, str]:
        """Add the wanted routes that the kernel lacks, and remove all others of ours; return why a route failed.

        That also repairs the table after the interface was created anew or somebody removed a route. Of the previous
        agent's routes, those within the ranges of `pods` go at once: flannel has other routes there. Costs 20 us for
        each route; does not wait.
        """
        try:
            index = socket.if_nametoindex(self._interface)
        except OSError:  # the interface is gone, and its routes; it is created again with the data plane
            self._installed.clear()
            return {}
        if index != self._index:
            self._index, self._installed = index, dict(_routes_of(index))
            self._previous, self._keep_until = set(self._installed), time.monotonic() + PREVIOUS_ROUTES_KEPT
        elif any(self._installed.get(prefix, source) != source for prefix, source in wanted.items()):
            self._installed = dict(_routes_of(index))  # a route is only replaced if it is still ours
        self._previous = {prefix for prefix in self._previous if not any(is_within(prefix, whole) for whole in pods)}
        if not wanted and not self._installed:
            return {}
        kept = self._previous if time.monotonic() < self._keep_until else set()
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as channel:
            for prefix in self._installed.keys() - wanted.keys() - kept:
                self._remove(channel, prefix)
            failed = {prefix: self._add(channel, prefix, wanted[prefix]) for prefix in sorted(wanted, key=str)}
        return {prefix: reason for prefix, reason in failed.items() if reason}

    def _add(self, channel: socket.socket, prefix: Prefix, source: Source) -> str:
        mode = EXCLUSIVE if self._installed.get(prefix, source) == source else REPLACE
        code = send(channel, _route(_RTM_NEWROUTE, CREATE | mode, prefix, self._index, source))
        if code == errno.EINVAL and source is not None:  # the address is gone, or not usable yet
            return self._add(channel, prefix, None)
        if code == 0 or (code == errno.EEXIST and prefix in self._installed):
            self._installed[prefix] = source
            return ""
        self._installed.pop(prefix, None)
        return "this machine has another route there" if code == errno.EEXIST else os.strerror(code)

    def _remove(self, channel: socket.socket, prefix: Prefix) -> None:
        send(channel, _route(_RTM_DELROUTE, 0, prefix, self._index))  # ESRCH: it was gone already
        del self._installed[prefix]


def _route(kind: int, flags: int, prefix: Prefix, index: int, source: Source = None) -> bytes:
    """Return an rtnetlink message that adds or removes the route to a prefix through an interface."""
    scope = _SCOPE_LINK if kind == _RTM_NEWROUTE else _SCOPE_NOWHERE
    body = _ROUTE.pack(_FAMILIES[prefix.version], prefix.prefixlen, 0, 0, _MAIN_TABLE, PROTOCOL, scope, _UNICAST, 0)
    body += attribute(_RTA_DST, prefix.network_address.packed) + attribute(_RTA_OIF, struct.pack("=I", index))
    body += attribute(_RTA_PREFSRC, source.packed) if source is not None else b""
    return netlink.HEADER.pack(netlink.HEADER.size + len(body), kind, netlink.REQUEST | ACK | flags, 1, 0) + body


def _routes_of(index: int) -> Iterator[tuple[Prefix, Source]]:
    """Yield Kairos' routes through an interface, from the kernel's table."""
    for message in netlink.dump(_RTM_GETROUTE, bytes(_ROUTE.size)):
        family, size, _, _, _, protocol, *_ = _ROUTE.unpack_from(message)
        if protocol != PROTOCOL or family not in _FAMILIES.values():
            continue
        values = netlink.attributes(message, _ROUTE.size)
        if values.get(_RTA_OIF) == struct.pack("=I", index):
            address = values.get(_RTA_DST, bytes(4 if family == socket.AF_INET else 16))  # none: the default route
            yield ip_network((address, size)), ip_address(values[_RTA_PREFSRC]) if _RTA_PREFSRC in values else None
