"""Detects at once that a laptop's stream is dead after sleep or a change of network. TCP would need 20 s or more."""

from __future__ import annotations

import socket
import time
from contextlib import suppress

from kairos_core import Address
from kairos_sdk.system.processes import seconds_since_boot

LONGEST_SLEEP = 20.0
"""Seconds of sleep after which the peer has closed the stream. A lower value may close one that still works."""


class Origin:
    """The local address from which a stream to `remote` has just been opened, and the time."""

    def __init__(self, remote: Address) -> None:
        self._family = socket.AF_INET6 if remote.is_ipv6 else socket.AF_INET
        self._slept = _seconds_asleep()
        self._local = None
        with suppress(OSError), socket.socket(self._family, socket.SOCK_DGRAM) as probe:
            found = socket.getaddrinfo(remote.host, remote.port, flags=socket.AI_NUMERICHOST)
            probe.connect(found[0][4])  # this only selects a route, and sends nothing
            host, _, *scope = probe.getsockname()
            self._local = (host, 0, *scope)

    def is_lost(self) -> bool:
        """Return True if this machine has slept since, or no longer has the address."""
        if self._local is not None:
            with suppress(OSError), socket.socket(self._family, socket.SOCK_DGRAM) as probe:  # no free descriptor
                try:
                    probe.bind(self._local)
                except OSError:
                    return True
        return _seconds_asleep() - self._slept > LONGEST_SLEEP


def _seconds_asleep() -> float:
    return seconds_since_boot() - time.monotonic()
