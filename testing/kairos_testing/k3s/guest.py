"""Confines a fake k3s that runs outside a lab machine: it listens only on loopback, and exits with its test.

Supervised services outlive their supervisor, as Kubernetes must. So the fake monitors its owner, the process that
installed it, and a killed test leaves no service behind.
"""

from __future__ import annotations

import os
import select
import shlex
import socket
import threading
from pathlib import Path

from kairos_sdk.host.linux import pidfd_open

_OWNER = "KAIROS_STAND_IN_OWNER"


def settings(root: Path) -> str:
    """Return the shell commands that set the root directory of the fake k3s.

    If the root is not /, they also make the fake k3s exit when the current process exits.
    """
    lines = f"export KAIROS_STAND_IN_ROOT={shlex.quote(str(root))}\n"
    return lines if root == Path("/") else f"{lines}export {_OWNER}={os.getpid()}\n"


def end_with_owner() -> None:
    """Make the fake k3s exit when the process that installed it exits, if that process is known."""
    if owner := os.environ.get(_OWNER):
        try:
            descriptor = pidfd_open(int(owner))
        except ProcessLookupError:
            os._exit(1)
        threading.Thread(target=_follow, args=[descriptor], daemon=True).start()


def is_guest() -> bool:
    """Return True if this fake runs outside a lab machine."""
    return _OWNER in os.environ


def keep_to_loopback(listener: socket.socket) -> None:
    """Outside a lab machine, restrict a socket to the loopback interface. See SO_BINDTODEVICE in socket(7)."""
    if is_guest():
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")


def _follow(owner: int) -> None:
    select.select([owner], [], [])  # a pidfd becomes readable when the process exits, see pidfd_open(2)
    os._exit(1)
