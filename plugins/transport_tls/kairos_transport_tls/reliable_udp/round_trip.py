"""Round-trip time estimation, and the timeouts derived from it (RFC 9002, sections 5 and 6)."""

from __future__ import annotations

import math

FIRST_ROUND_TRIP = 0.333
"""The round-trip time in seconds that is assumed before the first measurement (RFC 9002, 6.2.2)."""

MAX_ACK_DELAY = 0.025
"""Seconds that a busy peer may take to acknowledge (`max_ack_delay`; RFC 9000, 18.2). Raising it retransmits a lost
final segment later; lowering it causes more needless retransmissions."""

_GRANULARITY = 0.001
"""Timer granularity in seconds (RFC 9002, 6.1.2)."""


_QUEUE_FACTOR = 1.25
"""A queue is assumed when the round-trip time exceeds this multiple of its minimum, plus _QUEUE_MARGIN. Raising either
fills router queues further; lowering either mistakes a busy peer for a queue."""

_QUEUE_MARGIN = 0.01  # seconds


class RoundTrip:
    """An estimate of the round trip time, by RFC 6298."""

    def __init__(self) -> None:
        self.smoothed = FIRST_ROUND_TRIP
        self._variation = FIRST_ROUND_TRIP / 2
        self._latest = 0.0
        self.least = math.inf
        """The time without a queue. The owner may raise it, because routes change."""

    def measure(self, seconds: float) -> None:
        """Add a round-trip time sample."""
        if not self._latest:
            self.smoothed = seconds
            self._variation = seconds / 2
        else:
            self._variation += (abs(self.smoothed - seconds) - self._variation) / 4
            self.smoothed += (seconds - self.smoothed) / 8
        self._latest = max(seconds, _GRANULARITY)
        self.least = min(self.least, seconds)

    @property
    def has_queue(self) -> bool:
        """Whether the round-trip time indicates queueing delay on the path."""
        return self.smoothed > self.least * _QUEUE_FACTOR + _QUEUE_MARGIN

    @property
    def until_lost(self) -> float:
        """The seconds after which a segment counts as lost if a later segment was acknowledged (RFC 9002, 6.1.2)."""
        return max(9 / 8 * max(self.smoothed, self._latest), _GRANULARITY)

    @property
    def until_probe(self) -> float:
        """The probe timeout: the seconds to wait for an acknowledgement before retransmitting (RFC 9002, 6.2.1)."""
        return self.smoothed + max(4 * self._variation, _GRANULARITY) + MAX_ACK_DELAY
