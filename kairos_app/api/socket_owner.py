"""Asks the kernel which local user owns the client's end of a loopback TCP connection, or a listening port.

Linux has sock_diag(7) for that. On macOS and Windows, a user can only look at the connections of their own processes.
"""

from __future__ import annotations

import socket
import struct
import sys
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path

from kairos_core.system import user_id

# Sources: linux/netlink.h, linux/sock_diag.h and net/tcp_states.h.
_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_NLM_F_REQUEST = 1
_TCP_ESTABLISHED = 1

_ALL = 0xFFFFFFFF  # all TCP states, and no socket cookie
_HEADER = struct.Struct("=IHHII")  # nlmsghdr
_REPLY = struct.Struct("=xB2x48x12xII")  # inet_diag_msg: the state, the user ID and the inode
_LISTENING = "0A"  # TCP_LISTEN in /proc/net/tcp

_last_client: list[int] = []
"""The process that was found last. It is searched first, because a browser makes all its connections in one process."""


def socket_owner(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Return the user ID of a connected client on this machine; None for a remote client or a closed connection."""
    if sys.platform != "linux":
        return _search_processes(client, server)
    try:
        source = ip_address(client[0])
        target = ip_address(server[0])
        family = socket.AF_INET if source.version == 4 else socket.AF_INET6
        request = (  # inet_diag_req_v2
            struct.pack("=BBxxI", family, socket.IPPROTO_TCP, _ALL)
            + struct.pack("!HH16s16sIII", client[1], server[1], source.packed, target.packed, 0, _ALL, _ALL)
        )
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
            kernel.send(_HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0) + request)
            reply = kernel.recv(4096, socket.MSG_DONTWAIT)  # the kernel has answered before `send` returns
        if _HEADER.unpack_from(reply)[1] != _SOCK_DIAG_BY_FAMILY:
            return None
        state, uid, inode = _REPLY.unpack_from(reply, _HEADER.size)
    except OSError, ValueError, struct.error:
        return None
    # The kernel reports a socket that its process has closed as root's.
    return int(uid) if state == _TCP_ESTABLISHED and inode else None


def listener_owner(host: str, port: int) -> int | None:
    """Return the user ID of the server that accepts connections to a local address. None if unknown, or not on Linux.

    It reads /proc (proc_net(5)), because some kernels lack the module for sock_diag.
    """
    owners: dict[IPv4Address | IPv6Address, int] = {}
    for table in ("tcp", "tcp6"):
        with suppress(OSError), Path("/proc/net", table).open() as lines:
            for fields in map(str.split, lines):
                address, _, local_port = fields[1].partition(":")
                if fields[3] == _LISTENING and int(local_port, 16) == port:
                    owners[_parse_address(address)] = int(fields[7])
    candidates = (host, "::") if ":" in host else (host, f"::ffff:{host}", "0.0.0.0", "::")  # noqa: S104 - only compared
    return next((owners[each] for each in map(ip_address, candidates) if each in owners), None)  # the kernel's order


def _parse_address(text: str) -> IPv4Address | IPv6Address:
    """Parse an address of /proc/net/tcp: hexadecimal words of 32 bits, in this machine's byte order."""
    words = (int(text[start : start + 8], 16) for start in range(0, len(text), 8))
    return ip_address(b"".join(word.to_bytes(4, sys.byteorder) for word in words))


def _search_processes(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Return this user's ID if one of their processes has the client's end of the connection."""
    import psutil  # noqa: PLC0415 - not installed on Linux

    user = psutil.Process().username()
    wanted = (tuple(client), tuple(server), psutil.CONN_ESTABLISHED)
    for pid in (*_last_client, *psutil.pids()):
        with suppress(psutil.Error, OSError):
            process = psutil.Process(pid)
            if process.username() == user and wanted in (
                (each.laddr, each.raddr, each.status) for each in process.net_connections("tcp")
            ):
                _last_client[:] = [pid]
                return user_id()
    return None
