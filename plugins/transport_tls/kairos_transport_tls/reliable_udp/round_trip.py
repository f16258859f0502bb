"""How long a datagram and its acknowledgement take, and what follows from that (RFC 9002, 5 and 6)."""

from __future__ import annotations

import math

FIRST_ROUND_TRIP = 0.333
"""Seconds assumed until one is measured (RFC 9002, 6.2.2)."""

PROMPTNESS = 0.025
"""Seconds that the peer may take to acknowledge (`max_ack_delay`; RFC 9000, 18.2): its event loop may be busy. Raising
it repairs the loss of a last segment later; lowering it sends more in vain."""

_GRANULARITY = 0.001
"""Seconds by which a timer may be off (RFC 9002, 6.1.2)."""


_SLOWER, _UNSTEADY = 1.25, 0.01
"""By which factor, and by how many seconds more, a round trip is longer than the least when a queue has formed. Raising
them fills the queues of routers further; lowering them takes a busy peer for one."""


class RoundTrip:
    """An estimate of the round trip time, by RFC 6298."""

    def __init__(self) -> None:
        self.smoothed = FIRST_ROUND_TRIP
        self._variation = FIRST_ROUND_TRIP / 2
        self._latest = 0.0
        self._least = math.inf

    def measure(self, seconds: float) -> None:
        """Take in how long the latest datagram took to be acknowledged."""
        if not self._latest:
            self.smoothed, self._variation = seconds, seconds / 2
        else:
            self._variation += (abs(self.smoothed - seconds) - self._variation) / 4
            self.smoothed += (seconds - self.smoothed) / 8
        self._latest = max(seconds, _GRANULARITY)
        self._least = min(self._least, seconds)

    @property
    def has_queue(self) -> bool:
        """Say whether datagrams wait on their way: they take longer than they need."""
        return self.smoothed > self._least * _SLOWER + _UNSTEADY

    @property
    def until_lost(self) -> float:
        """Seconds after which a segment is lost, when one that was sent later has come (RFC 9002, 6.1.2)."""
        return max(9 / 8 * max(self.smoothed, self._latest), _GRANULARITY)

    @property
    def until_probe(self) -> float:
        """Seconds without an acknowledgement after which to send again (RFC 9002, 6.2.1)."""
        return self.smoothed + max(4 * self._variation, _GRANULARITY) + PROMPTNESS
