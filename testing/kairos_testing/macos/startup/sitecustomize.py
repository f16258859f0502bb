"""Turns this Python into the imitation of macOS. Python imports it at startup if its directory is on PYTHONPATH."""

from __future__ import annotations

import errno
import importlib.util
import os
import platform
import select
import socket
import struct
import sys
import sysconfig
import time
import traceback
from typing import Any

MISSING = {
    os: "O_DIRECT O_NOATIME O_PATH O_TMPFILE copy_file_range eventfd fdatasync getrandom getxattr listxattr "
    "memfd_create pidfd_open pipe2 posix_fadvise posix_fallocate sched_getaffinity setns setxattr splice unshare",
    select: "epoll",
    socket: "AF_NETLINK AF_PACKET MSG_ERRQUEUE MSG_MORE NETLINK_ROUTE SOCK_CLOEXEC SOCK_NONBLOCK SO_BINDTODEVICE "
    "SO_DOMAIN SO_MARK SO_PASSCRED SO_PEERCRED SO_PRIORITY SO_PROTOCOL TCP_CONGESTION TCP_CORK TCP_INFO TCP_KEEPIDLE "
    "TCP_QUICKACK TCP_SYNCNT TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME",
}
NATIVE = ("ctypes.util", "ifaddr", "psutil", "urllib.request", "uuid")
"""Modules that choose their code by the system when they are imported. They need the code for the real kernel."""

MAX_SOCKET_PATH = 103
_AF_NETLINK = 16
_AF_PACKET = 17
_LOCAL_PEERCRED = (0, 1)  # the level and the option, from sys/un.h
_SO_PEERCRED = (socket.SOL_SOCKET, socket.SO_PEERCRED)


def _refuse_linux(event: str, arguments: tuple[Any, ...]) -> None:
    """Fail as macOS does. Source: Python's table of audit events."""
    if event in ("open", "os.listdir", "os.scandir"):
        if f"{arguments[0]}/".startswith(("/proc/", "/sys/")) and not _is_called_by("psutil"):
            raise _error(errno.ENOENT)
    elif event == "socket.__new__":
        if arguments[1] in (_AF_NETLINK, _AF_PACKET):
            raise _error(errno.EAFNOSUPPORT)
    elif event in ("socket.bind", "socket.connect"):
        _check_address(arguments[1])


def _check_address(address: Any) -> None:
    if isinstance(address, str | bytes):
        if os.fsencode(address).startswith((b"\0", b"/proc/")):  # no abstract sockets
            raise _error(errno.ENOENT)
        if len(os.fsencode(address)) > MAX_SOCKET_PATH:
            raise OSError("AF_UNIX path too long")
    elif str(address[0]).startswith("127.") and address[0] != "127.0.0.1":  # the only loopback address
        raise _error(errno.EADDRNOTAVAIL)


def _stat(path: Any, real: Any = os.stat, **options: Any) -> Any:
    _refuse_linux("open", (path,))  # `os.stat` has no audit event
    return real(path, **options)


def _getsockopt(connection: socket.socket, *arguments: int, real: Any = socket.socket.getsockopt) -> Any:
    """Answer LOCAL_PEERCRED with a `struct xucred`: its version, the user, the number of groups, and 16 groups."""
    if connection.family != socket.AF_UNIX or arguments[:2] != _LOCAL_PEERCRED:
        return real(connection, *arguments)
    _, user, group = struct.unpack("iII", real(connection, *_SO_PEERCRED, 12))
    return struct.pack("IIh16I", 0, user, 1, group, *[0] * 15)[: arguments[2]]


def _is_called_by(package: str) -> bool:
    return any(frame.f_globals.get("__package__") == package for frame, _ in traceback.walk_stack(None))


def _error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


def _imitate() -> None:
    sysconfig.get_config_vars()  # the name of their file contains the platform
    for name in filter(importlib.util.find_spec, NATIVE):
        importlib.import_module(name)
    for module, names in MISSING.items():
        for name in names.split():
            vars(module).pop(name, None)
    vars(socket)["TCP_KEEPALIVE"] = 4  # macOS' name for TCP_KEEPIDLE
    setattr(socket.socket, "getsockopt", _getsockopt)  # noqa: B010 - mypy forbids the assignment
    machine = os.uname_result(("Darwin", *os.uname()[1:]))
    vars(os)["uname"] = lambda: machine
    vars(os)["process_cpu_count"] = os.cpu_count  # the version for Linux needs `sched_getaffinity`
    vars(os)["stat"] = _stat
    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        functions.add(_stat)
    vars(platform)["system"] = lambda: "Darwin"
    vars(sys)["platform"] = "darwin"
    sys.addaudithook(_refuse_linux)


if __name__ == "sitecustomize":
    _imitate()
