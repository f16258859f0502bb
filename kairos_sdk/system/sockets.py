"""The socket options and tools whose names, units or meanings differ between systems. Raises OSError."""

from __future__ import annotations

import errno
import math
import socket
import struct
import sys
from contextlib import suppress

_TCP_RXT_CONNDROPTIME = 0x80  # macOS' netinet/tcp.h
_TCP_MAXRT = 5  # Windows' ws2ipdef.h

_UCRED = struct.Struct("iII")  # Linux's unix(7): the process, user and group IDs
_XUCRED = struct.Struct("II68x")  # macOS' sys/ucred.h: a version, the user ID, and the groups
_SOL_LOCAL = 0  # macOS' sys/un.h
_LOCAL_PEERCRED = 1


def keep_alive(connection: socket.socket, *, idle: int, interval: int, count: int) -> None:
    """Probe a TCP connection after `idle` seconds, then every `interval` seconds. `count` lost probes end it."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    # macOS calls the first option TCP_KEEPALIVE.
    options = {"TCP_KEEPIDLE": idle, "TCP_KEEPALIVE": idle, "TCP_KEEPINTVL": interval, "TCP_KEEPCNT": count}
    for name, value in options.items():
        with suppress(AttributeError, OSError):  # without an option, as on older Windows, the system's default applies
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def limit_unacknowledged(connection: socket.socket, seconds: float) -> None:
    """End a TCP connection if sent data stays unacknowledged for this long (RFC 5482)."""
    if sys.platform == "linux":
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(seconds * 1000))
    else:
        option = _TCP_MAXRT if sys.platform == "win32" else _TCP_RXT_CONNDROPTIME
        with suppress(OSError):  # without the option, the system's longer limit applies
            connection.setsockopt(socket.IPPROTO_TCP, option, math.ceil(seconds))


def reuse_address(listener: socket.socket) -> None:
    """Allow binding a TCP port whose old connections are still closing.

    Windows always allows that, and its SO_REUSEADDR would take over the port of another program.
    """
    if sys.platform != "win32":
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def list_ports_command(port: int | None = None) -> str:
    """Return this system's command that shows which processes use a port, or all ports. It is for error messages."""
    if sys.platform == "win32":
        command = f"netstat -ano | findstr :{port}" if port else "netstat -ano"
    elif sys.platform == "darwin":
        command = f"lsof -nP -i :{port}" if port else "lsof -nP -i"
    else:
        command = f"ss -tulpn 'sport = :{port}'" if port else "ss -tulpn"
    return command


def unix_socket() -> socket.socket:
    """Return a new Unix stream socket. Python has none on Windows."""
    if sys.platform == "win32":
        raise OSError(errno.EAFNOSUPPORT, "Windows has no Unix sockets")
    return socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)


def peer_credentials(connection: socket.socket) -> tuple[int, int | None]:
    """Return the user ID and the process ID of the other end of a Unix socket. Only Linux reports the process."""
    if sys.platform == "linux":
        pid, uid, _ = _UCRED.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    else:
        _, uid = _XUCRED.unpack(connection.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED.size))
        pid = None
    return uid, pid
