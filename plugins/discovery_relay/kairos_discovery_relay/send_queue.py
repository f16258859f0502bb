"""Keeps a queue of relayed datagrams short in time. No I/O.

A queue that takes the bursts of a fast link holds seconds of a slow one. So, as in CoDel (RFC 8289), datagrams are
dropped when the queue lasts. That also tells the TCP connections inside the VPN to slow down.
"""

from __future__ import annotations

import math

MAX_WAIT = 0.05
"""Seconds that data may wait before new datagrams are dropped. Lowering it loses more in short stalls."""

SHORT = 8 << 10
"""A queue of at most this many bytes drops nothing, so that the link stays busy."""

SMALL = 256
"""Frames of at most this many bytes are never dropped here. They carry gossip's probes, and add little delay."""


class QueueDelayLimit:
    """Decides which frames may join one connection's send queue."""

    def __init__(self) -> None:
        self._check_at = -math.inf
        self._added = 0  # since the last check
        self._is_late = False

    def admits(self, size: int, queued: int, now: float) -> bool:
        """Return whether to send `size` bytes behind `queued` others. Call it for every write."""
        if now >= self._check_at:
            self._is_late = queued > self._added  # some bytes were already waiting at the last check
            self._check_at = now + MAX_WAIT
            self._added = 0
        if self._is_late and queued > SHORT and size > SMALL:
            return False
        self._added += size
        return True
