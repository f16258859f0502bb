"""Allocates ports for test processes, without collisions between concurrent tests."""

from __future__ import annotations

import fcntl
import os
import socket
import tempfile
from pathlib import Path

# The range of ports, below the one from which Linux assigns ports itself (32768, net.ipv4.ip_local_port_range).
_FIRST = 20_000
_END = 30_000


def free_port(kind: socket.SocketKind = socket.SOCK_STREAM) -> int:
    """Return a free port on 127.0.0.1. Raises OSError if there is none.

    Ports are handed out in rotation across all of this user's processes, so the port is still free when the test binds
    it.
    """
    name = Path(tempfile.gettempdir()) / f"kairos-test-ports-{os.getuid()}"
    descriptor = os.open(name, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "r+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        last = file.read().strip()
        given = int(last) if last.isdecimal() else _END
        for step in range(1, _END - _FIRST + 1):
            port = _FIRST + (given - _FIRST + step) % (_END - _FIRST)
            if _is_free(port, kind):
                file.seek(0)
                file.write(f"{port}\n")
                return port
    raise OSError(f"all ports from {_FIRST} to {_END - 1} are taken")


def _is_free(port: int, kind: socket.SocketKind) -> bool:
    with socket.socket(socket.AF_INET, kind) as probe:
        if kind is socket.SOCK_STREAM:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignores closed connections in TIME_WAIT
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True
