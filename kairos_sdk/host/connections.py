"""Closes all TCP connections from this network namespace to one address, as `ss --kill` does.

pyroute2 is not used: its `DiagSocket` can neither destroy a socket nor report an error.
Source: sock_diag(7); linux/include/uapi/linux/inet_diag.h.
"""

from __future__ import annotations

import errno
import logging
import os
import socket
import struct
from collections.abc import Container, Iterator
from functools import cache
from ipaddress import IPv4Address, IPv6Address, ip_address

from kairos_core.model import Address

logger = logging.getLogger(__name__)

_NETLINK_SOCK_DIAG = 4

# Types of messages, from linux/netlink.h and linux/sock_diag.h.
_ERROR = 2
_DONE = 3
_SOCK_DIAG_BY_FAMILY = 20
_SOCK_DESTROY = 21

# NLM_F_* in linux/netlink.h.
_REQUEST = 0x1
_ACK = 0x4
DUMP = 0x300

_IN_USE = 1 << 1 | 1 << 2 | 1 << 8  # ESTABLISHED, SYN_SENT, CLOSE_WAIT: a process may be waiting on these

_UNSUPPORTED = (errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.ENOENT)

_HEADER = struct.Struct("=IHHII")  # nlmsghdr: length, type, flags, sequence number, port id
_QUERY = struct.Struct("=BBxxI48s")  # inet_diag_req_v2: family, protocol, states, socket id
_SOCKET_ID = struct.Struct("!2xH16x16s12x")  # inet_diag_sockid: remote port, remote address
_LOCAL_END = struct.Struct("!H2x16s")  # its start: local port, local address
_STATUS = struct.Struct("=i")


def close_connections(address: Address) -> int:
    """Close all TCP connections from this network namespace to an IP address and port; return how many were closed.

    Their processes get ECONNABORTED immediately, instead of waiting minutes for a host that has lost power.
    This needs CAP_NET_ADMIN and a kernel with CONFIG_INET_DIAG_DESTROY. Without either, or for a host name, the reason
    is logged once and nothing is closed. The call blocks while the kernel lists its sockets, usually for milliseconds.
    """
    return close_from(None, address)


def close_from(sources: Container[Address] | None, address: Address) -> int:
    """Like `close_connections`, but only those from some local addresses; with None, from all."""
    closed = 0
    try:
        with _open() as kernel:
            for family, socket_id in list(_find(kernel, address)):
                if sources is None or _source_of(family, socket_id) in sources:
                    closed += _destroy(kernel, family, socket_id)
    except ValueError:
        _warn_once(f"{address.host[:64]!a} is not an IP address")
    except OSError as error:
        is_unsupported = error.errno in _UNSUPPORTED
        _warn_once("the kernel was built without CONFIG_INET_DIAG_DESTROY" if is_unsupported else str(error))
    return closed


def kernel_lacks_closing() -> bool:
    """Return True if the kernel is known to be unable to close connections. This closes none, and needs no privileges.

    It asks to close a socket with the port 0, which cannot exist. Only a kernel with the option looks for that socket.
    """
    nothing = _SOCKET_ID.pack(0, b"")
    try:
        with _open() as kernel:
            # A missing module tcp_diag gives the same error as a missing socket, but also fails this empty list.
            query = _QUERY.pack(socket.AF_INET, socket.IPPROTO_TCP, 0, nothing)
            list(exchange(kernel, _SOCK_DIAG_BY_FAMILY, DUMP, query))
            _destroy(kernel, socket.AF_INET, nothing)
    except OSError as error:
        return error.errno in _UNSUPPORTED
    return False


def has_connections(address: Address) -> bool:
    """Return True if this network namespace has a TCP connection to the address, or if that cannot be checked."""
    try:
        with _open() as kernel:
            return any(_find(kernel, address))
    except OSError, ValueError:
        return True


def _open() -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG)


def _find(kernel: socket.socket, address: Address) -> Iterator[tuple[int, bytes]]:
    """Yield the family and the id of each socket that is connected to an address. Raises OSError or ValueError."""
    host = _unmapped(ip_address(address.host.partition("%")[0]))
    port = address.port
    for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):  # an IPv6 socket may have an IPv4 peer
        for answer in _request(kernel, _SOCK_DIAG_BY_FAMILY, DUMP, family, _SOCKET_ID.pack(port, b"")):
            socket_id = answer[4 : 4 + _SOCKET_ID.size]
            remote_port, remote = _SOCKET_ID.unpack(socket_id)
            if remote_port == port and _unmapped(ip_address(remote[:size])) == host:
                yield family, socket_id


def _source_of(family: int, socket_id: bytes) -> Address:
    port, host = _LOCAL_END.unpack_from(socket_id)
    packed = host[:4] if family == socket.AF_INET else host
    return Address(str(_unmapped(ip_address(packed))), port)


def _destroy(kernel: socket.socket, family: int, socket_id: bytes) -> bool:
    """Make the kernel close one TCP socket. Return False if the socket was already gone. Raises OSError."""
    try:
        _request(kernel, _SOCK_DESTROY, _ACK, family, socket_id)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ESTALE):
            return False
        raise
    return True


def _request(kernel: socket.socket, kind: int, flags: int, family: int, socket_id: bytes) -> list[bytes]:
    query = _QUERY.pack(family, socket.IPPROTO_TCP, _IN_USE, socket_id)
    return list(exchange(kernel, kind, flags, query))


def exchange(kernel: socket.socket, kind: int, flags: int, query: bytes) -> Iterator[bytes]:
    """Send one netlink request to the kernel, and yield the payloads of the replies. Raises OSError."""
    kernel.send(_HEADER.pack(_HEADER.size + len(query), kind, _REQUEST | flags, 0, 0) + query)
    while True:
        data = kernel.recv(1 << 16)
        while data:
            length, kind, *_ = _HEADER.unpack_from(data)
            payload = data[_HEADER.size : length]
            data = data[(length + 3) & ~3 :]
            if kind not in (_ERROR, _DONE):
                yield payload
            elif code := -_STATUS.unpack_from(payload)[0]:
                raise OSError(code, os.strerror(code))
            else:
                return


def _unmapped(host: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    return (host.ipv4_mapped or host) if isinstance(host, IPv6Address) else host


@cache
def _warn_once(reason: str) -> None:
    logger.warning("cannot close stale TCP connections: %s. Clients will wait for their own timeouts", reason)
