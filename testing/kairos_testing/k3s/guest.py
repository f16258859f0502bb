"""Limits a stand-in on a machine that is only a directory: other hosts cannot reach it, and it ends with its test.

Supervisors start services that outlive them, as Kubernetes must. So the service itself watches the process that has
installed it, its owner: a killed test leaves no service behind.
"""

from __future__ import annotations

import os
import select
import shlex
import socket
import threading
from pathlib import Path

from kairos_core.linux import pidfd_open

_OWNER = "KAIROS_STAND_IN_OWNER"


def settings(root: Path) -> str:
    """Return shell lines that set a stand-in's root and, unless that is the host's, its owner: this process."""
    lines = f"export KAIROS_STAND_IN_ROOT={shlex.quote(str(root))}\n"
    return lines if root == Path("/") else f"{lines}export {_OWNER}={os.getpid()}\n"


def end_with_owner() -> None:
    """End this process as soon as its owner has ended, if it has one."""
    if owner := os.environ.get(_OWNER):
        try:
            descriptor = pidfd_open(int(owner))
        except ProcessLookupError:
            os._exit(1)
        threading.Thread(target=_follow, args=[descriptor], daemon=True).start()


def keep_to_loopback(listener: socket.socket) -> None:
    """Let a guest receive only packets from `lo`, whatever its address is. See SO_BINDTODEVICE, socket(7)."""
    if _OWNER in os.environ:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")


def _follow(owner: int) -> None:
    select.select([owner], [], [])  # a pidfd is readable when the process has ended, see pidfd_open(2)
    os._exit(1)
