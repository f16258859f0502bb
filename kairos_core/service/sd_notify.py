"""Tells systemd that the service is ready, or stops. Does nothing without systemd."""

from __future__ import annotations

import os
import socket
from collections.abc import MutableMapping
from contextlib import suppress

SOCKET_VARIABLE = "NOTIFY_SOCKET"
NOTIFY_TIMEOUT = 1.0
"""Seconds that the service manager has to make room for a message. Raising it may hold up the agent for that long."""


class Notifier:
    """Sends messages to the service manager that started this process, a datagram each. Source: sd_notify(3).

    It removes the address from the environment, so that programs that we start cannot send messages for us.
    """

    def __init__(self, environment: MutableMapping[str, str] = os.environ) -> None:
        self._address = environment.pop(SOCKET_VARIABLE, "")

    def ready(self, status: str) -> None:
        """Report that the service is ready, with a sentence about its state."""
        self._send(f"READY=1\nSTATUS={' '.join(status.split())}")

    def stopping(self) -> None:
        """Report that the service stops."""
        self._send("STOPPING=1")

    def _send(self, message: str) -> None:
        if not self._address.startswith(("/", "@")):  # none, or a socket of a virtual machine (AF_VSOCK)
            return
        address = "\0" + self._address[1:] if self._address[0] == "@" else self._address
        # Nobody receives the message: the service manager reports that after its own timeout.
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender, suppress(OSError):
            sender.settimeout(NOTIFY_TIMEOUT)
            sender.connect(address)
            sender.sendall(message.encode())
