"""Simulates a node's limited CPU: work takes time, inputs wait in a queue, and a full socket drops datagrams."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from kairos_core.model import Address
from kairos_core.node.ready import Ready

# CPU seconds on a server, from profiles of agents.
INPUT_COST = 100e-6
ENTRY_COST = 400e-6  # a new entry
DATAGRAM_COST = 50e-6  # a sent datagram
DIAL_COST = 5e-3  # a TLS handshake

SOCKET_BUFFER = 166
"""Datagrams that a socket holds: Linux's default buffer has 212,992 bytes, and a small datagram takes about 1,280."""

BATCH = 64
"""The number of datagrams that the agent reads before it runs its timers."""


@dataclass(slots=True)
class Cpu:
    """The simulated CPU of one node: its `share` of a server core, and its queue of unread datagrams."""

    share: float
    busy_until: float = 0.0
    socket: deque[tuple[bytes, Address]] = field(default_factory=deque)

    def spend(self, seconds: float, now: float) -> None:
        """Charge the simulated CPU for work that takes `seconds` on a full server core."""
        self.busy_until = max(self.busy_until, now) + seconds / self.share

    def spend_on(self, ready: Ready, now: float) -> None:
        """Charge the simulated CPU for the work that produced a node's output."""
        sending = DATAGRAM_COST * len(ready.datagrams) + DIAL_COST * len(ready.dials)
        self.spend(INPUT_COST + ENTRY_COST * len(ready.entries) + sending, now)
