"""Marks the agent's sockets (SO_MARK), so that policy routing keeps their traffic out of the tunnel.

The tunnel depends on gossip, relays and the DHT. Plugins, including third-party ones, open those sockets deep inside
libraries, so an audit hook (PEP 578) is used to catch them all. The data plane's socket is also open in the agent.
"""

from __future__ import annotations

import os
import socket
import sys
from contextlib import suppress
from functools import cache
from typing import Any

MARK = 75
"""The socket mark. It uses only the lowest byte, because kube-proxy and CNI plugins use the higher bits."""

_EVENTS = frozenset(("socket.bind", "socket.connect"))


@cache
def mark_sockets() -> None:
    """Mark this process's open sockets, and every socket that it binds or connects later."""
    sys.addaudithook(_audit)
    for descriptor in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # not a socket, or already closed
            borrowed = socket.socket(fileno=int(descriptor))
            mark_socket(borrowed)
            borrowed.detach()


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _EVENTS:
        mark_socket(arguments[0])


def mark_socket(which: socket.socket) -> None:
    """Mark one socket, if this process has the privilege."""
    with suppress(OSError):
        which.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)
