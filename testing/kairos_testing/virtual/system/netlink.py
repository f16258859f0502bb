"""Answers the netlink requests that list interfaces, addresses and routes. Nothing can be changed. See rtnetlink(7)."""

from __future__ import annotations

import errno
import socket
import struct

from kairos_testing.virtual.system.kernel import Computer

INTERFACES = [(1, "lo"), (2, "eth0")]

_ERROR = 2  # NLMSG_ERROR
_DONE = 3  # NLMSG_DONE
_DUMP = 0x300  # NLM_F_DUMP
_GET_LINK = 18
_GET_ADDRESS = 22
_GET_ROUTE = 26

_LOOPBACK_FLAGS = 0x49  # up, loopback and running
_ETHERNET_FLAGS = 0x11043  # up, broadcast, running, multicast and carrier
_MAIN_TABLE = 254
_HOST_SCOPE = 254
_LINK_SCOPE = 253


def answer(computer: Computer, request: bytes) -> bytes:
    """Return the kernel's messages for a request."""
    kind, flags = struct.unpack_from("=4xHH", request)
    if flags & _DUMP == _DUMP:
        rows = _table(computer, kind)
        return b"".join(_message(kind - 2, row) for row in rows) + _message(_DONE, bytes(4))
    if kind == _GET_ROUTE:  # the route to an address
        return _message(kind - 2, _table(computer, kind)[0]) + _message(_ERROR, bytes(4))
    return _message(_ERROR, struct.pack("=i", -errno.EOPNOTSUPP))


def _table(computer: Computer, kind: int) -> list[bytes]:
    own = socket.inet_aton(computer.address)
    if kind == _GET_LINK:
        return [_link(1, _LOOPBACK_FLAGS, 65536), _link(2, _ETHERNET_FLAGS, 1500)]
    if kind == _GET_ADDRESS:
        return [_address(1, bytes([127, 0, 0, 1]), 8, _HOST_SCOPE), _address(2, own, 24, 0)]
    if kind == _GET_ROUTE:
        default = _route(0, 0) + _attribute(5, own[:3] + b"\xfe")  # RTA_GATEWAY
        lan = _route(24, _LINK_SCOPE) + _attribute(1, own[:3] + b"\0")  # RTA_DST
        return [each + _attribute(7, own) for each in (default, lan)]  # RTA_PREFSRC
    return []


def _link(index: int, flags: int, mtu: int) -> bytes:
    return struct.pack("=BxHiII", 0, 1, index, flags, 0) + _attribute(4, struct.pack("=I", mtu))  # IFLA_MTU


def _address(index: int, address: bytes, length: int, scope: int) -> bytes:
    return struct.pack("=BBBBI", socket.AF_INET, length, 0x80, scope, index) + _attribute(2, address)  # IFA_LOCAL


def _route(length: int, scope: int) -> bytes:
    fields = struct.pack("=BBxxBBBBI", socket.AF_INET, length, _MAIN_TABLE, 3, scope, 1, 0)  # by boot, unicast
    return fields + _attribute(15, struct.pack("=I", _MAIN_TABLE)) + _attribute(4, struct.pack("=I", 2))  # TABLE, OIF


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(value), kind) + value


def _message(kind: int, body: bytes) -> bytes:
    return struct.pack("=IH10x", 16 + len(body), kind) + body
