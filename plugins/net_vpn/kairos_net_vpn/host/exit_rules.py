"""Leads this machine's new connections into the tunnel, by policy routing. The main table is never changed.

    32750  the agent's sockets            main table: the tunnel must not carry itself
    32751  all                            main table without its default route: LAN, VPN, pods
    32752  IPv6 from a public address     main table
    32753  IPv6 of this machine           our table, whose default route is the tunnel
    32753  IPv4 with no source yet        our table, which gives it the VPN address as its source
    32754  IPv4 from the VPN address      our table

So a connection that has a LAN address keeps its way: the operator's SSH session survives the command.
Sources: ip-rule(8), linux/fib_rules.h.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address, ip_network

from kairos_net_vpn.host import netlink
from kairos_net_vpn.host.kernel_routes import PROTOCOL
from kairos_net_vpn.host.socket_marks import MARK

TABLE = 7373
_PRIORITIES = range(32750, 32755)  # just before the main table: the operator's own rules go first
_LINK_ONLY = ("169.254.0.0/16", "224.0.0.0/3")  # these often rely on the default route, and no tunnel carries them
_ANY = ("0.0.0.0/0", "::/0")

_NEW_ROUTE, _DELETE_ROUTE, _NEW_RULE, _DELETE_RULE = 24, 25, 32, 33
_DESTINATION, _SOURCE, _INPUT, _OUTPUT, _PRIORITY, _MARK, _SUPPRESS, _TABLE, _PROTOCOL = 1, 2, 3, 4, 6, 10, 14, 15, 21
_MAIN, _LOOK_UP, _UNICAST, _UNREACHABLE, _THROW = 254, 1, 1, 7, 9
_HEADER = struct.Struct("=8BI")  # rtmsg, and fib_rule_hdr alike
_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}


def install(interface: str, address: IPv4Address, *, has_ipv6: bool) -> None:
    """Add the rules and routes that are missing. Raises OSError."""
    tunnel = _number(_OUTPUT, socket.if_nametoindex(interface))
    routes = [*(_route(prefix, _THROW) for prefix in _LINK_ONLY), _route("0.0.0.0/0", _UNICAST) + tunnel]
    routes.append(_route("::/0", _UNICAST) + tunnel if has_ipv6 else _route("::/0", _UNREACHABLE))
    _add(_NEW_ROUTE, routes)
    _add(_NEW_RULE, _rules(address, has_ipv6))


def remove() -> None:
    """Delete the rules and routes that are there, also those of an agent that was killed."""
    for priority in reversed(_PRIORITIES):
        for prefix in _ANY:
            netlink.request(_DELETE_RULE, 0, _rule(priority, prefix))
    for prefix in (*_ANY, *_LINK_ONLY):
        netlink.request(_DELETE_ROUTE, 0, _route(prefix, 0))


def _rules(address: IPv4Address, has_ipv6: bool) -> Iterator[bytes]:
    agent, specific, public, unbound, bound = _PRIORITIES
    main, ours = _number(_TABLE, _MAIN), _number(_TABLE, TABLE) + netlink.attribute(_INPUT, b"lo\0")
    for prefix in _ANY:
        yield _rule(agent, prefix) + main + _number(_MARK, MARK)
        yield _rule(specific, prefix) + main + _number(_SUPPRESS, 0)
    if has_ipv6:  # else the kernel would choose a public source for new connections too
        yield _rule(public, "2000::/3") + main
    yield _rule(unbound, "::/0") + ours
    yield _rule(bound, f"{address}/32") + ours
    yield _rule(unbound, "0.0.0.0/32") + ours


def _add(kind: int, bodies: Iterable[bytes]) -> None:
    for body in bodies:
        code = netlink.request(kind, netlink.CREATE | netlink.EXCLUSIVE, body)
        is_needed = body[0] == socket.AF_INET or os.path.exists("/proc/net/if_inet6")
        if is_needed and code not in (0, errno.EEXIST):
            raise OSError(code, os.strerror(code))


def _rule(priority: int, source: str) -> bytes:
    prefix = ip_network(source)
    body = _HEADER.pack(_FAMILIES[prefix.version], 0, prefix.prefixlen, 0, 0, 0, 0, _LOOK_UP, 0)
    body += netlink.attribute(_SOURCE, prefix.network_address.packed) if prefix.prefixlen else b""
    return body + _number(_PRIORITY, priority) + netlink.attribute(_PROTOCOL, bytes([PROTOCOL]))


def _route(destination: str, kind: int) -> bytes:
    prefix = ip_network(destination)
    body = _HEADER.pack(_FAMILIES[prefix.version], prefix.prefixlen, 0, 0, 0, PROTOCOL, 0, kind, 0)
    return body + netlink.attribute(_DESTINATION, prefix.network_address.packed) + _number(_TABLE, TABLE)


def _number(kind: int, value: int) -> bytes:
    return netlink.attribute(kind, struct.pack("=I", value))
