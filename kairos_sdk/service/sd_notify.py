"""Notifies systemd that the service is ready or stopping. Does nothing without systemd."""

from __future__ import annotations

import os
import socket
from collections.abc import MutableMapping
from contextlib import suppress

SOCKET_VARIABLE = "NOTIFY_SOCKET"
NOTIFY_TIMEOUT = 1.0
"""Seconds to wait for the service manager to accept a message. The agent may block for this long."""


class Notifier:
    """Sends datagrams to the service manager that started this process. Source: sd_notify(3).

    It removes the socket address from the environment, so that child processes cannot send notifications.
    """

    def __init__(self, environment: MutableMapping[str, str] | None = None) -> None:
        self._address = (os.environ if environment is None else environment).pop(SOCKET_VARIABLE, "")

    def ready(self, status: str) -> None:
        """Report that the service is ready, with a sentence about its state."""
        self._send(f"READY=1\nSTATUS={' '.join(status.split())}")

    def stopping(self) -> None:
        """Report that the service is stopping."""
        self._send("STOPPING=1")

    def _send(self, message: str) -> None:
        if not self._address.startswith(("/", "@")):  # none, or a socket of a virtual machine (AF_VSOCK)
            return
        address = "\0" + self._address[1:] if self._address[0] == "@" else self._address
        # Ignore errors: if the message is lost, the service manager reports its own timeout.
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender, suppress(OSError):
            sender.settimeout(NOTIFY_TIMEOUT)
            sender.connect(address)
            sender.sendall(message.encode())
