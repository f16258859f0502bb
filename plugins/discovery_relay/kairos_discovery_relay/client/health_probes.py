"""Detects relays that answer keepalives but drop datagrams. It sends a probe to a peer through each relay. No I/O.

    REQUEST or REPLY 2 | round u32      sent as a gossip datagram; no real one starts with a zero byte

Probes are sent only while there is traffic to a member that shares several relays with us.
"""

from __future__ import annotations

from collections.abc import Iterable

REQUEST = b"\0?"
REPLY = b"\0!"
SIZE = 6  # bytes of a probe; see the format above

ROUND = 2.0
"""Seconds between probes, and the timeout for a reply. A lower value abandons a bad relay sooner, but mistakes slow
relays for bad ones. A round costs 2 x 22 bytes per relay."""


class HealthProbes:
    """Tracks the probes that test whether each relay delivers datagrams to one peer."""

    def __init__(self) -> None:
        self.silent: set[str] = set()
        """The relays through which no reply arrived in the last round."""
        self._waiting: set[str] = set()
        self._round = 0
        self._due = float("-inf")

    def request_to_send(self, relays: Iterable[str], now: float) -> bytes | None:
        """Start a probe round if one is due, and return the datagram to send through each relay."""
        if now < self._due:
            return None
        self.silent = self._waiting
        self._waiting = set(relays)
        self._round = self._round + 1
        self._due = now + ROUND
        return REQUEST + self._round.to_bytes(4)

    def receive(self, relay: str, data: bytes, now: float) -> bytes | None:
        """Handle a probe datagram from a relay. If it is a request, return the reply."""
        if data.startswith(REQUEST):
            return REPLY + data[len(REQUEST) :]
        if data == REPLY + self._round.to_bytes(4) and now < self._due:
            self._waiting.discard(relay)
            self.silent.discard(relay)
        return None


def is_probe(data: bytes) -> bool:
    """Return True if a gossip datagram is a health probe or its reply."""
    return len(data) == SIZE and data.startswith((REQUEST, REPLY))
