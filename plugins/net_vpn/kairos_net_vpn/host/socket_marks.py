"""Marks the agent's sockets (SO_MARK), so that routing keeps them outside of the tunnel.

Gossip, relays and the DHT are what the tunnel is built on. Their sockets belong to plugins, also of third parties, and
are opened deep in libraries; an audit hook (PEP 578) sees them all. The data plane's socket is open in the agent too.
"""

from __future__ import annotations

import os
import socket
import sys
from contextlib import suppress
from functools import cache
from typing import Any

MARK = 75
"""Uses the lowest byte alone: kube-proxy and the networks of pods give meaning to higher bits."""

_EVENTS = frozenset(("socket.bind", "socket.connect"))


@cache
def mark_sockets() -> None:
    """Mark the sockets that this process has, and all that it binds or connects until it ends."""
    sys.addaudithook(_audit)
    for descriptor in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # no socket, or closed meanwhile
            borrowed = socket.socket(fileno=int(descriptor))
            _mark(borrowed)
            borrowed.detach()


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _EVENTS:
        _mark(arguments[0])


def _mark(which: socket.socket) -> None:
    with suppress(OSError):
        which.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)
