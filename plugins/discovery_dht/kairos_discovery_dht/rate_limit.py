"""Limits the datagrams that this node sends in ten seconds, per host and in total. No I/O."""

from __future__ import annotations

from collections import Counter

from kairos_core import Address

WINDOW = 10.0
"""Seconds per window. Tokens are refilled only between windows: a continuous refill would allow twice the limit in the
first ten seconds, for which libtorrent would block us (see `Policy.to_one`)."""

ANSWERS_TO_ONE = 200
"""Replies to one host per window. The limit hinders reflection attacks with a spoofed source address. The nodes of a
site share one external address, so a lower value slows down discovery for large sites."""

ANSWERS = 2000
"""Replies to all hosts together per window."""


class DatagramLimiter:
    """Limits how many datagrams this node sends in each time window.

    `each` is the limit per host. `whole` is the limit for all hosts together, and also limits the number of tracked
    hosts.
    """

    def __init__(self, each: int, whole: int) -> None:
        self.each = each
        self._whole = whole
        self._until = float("-inf")
        self._sent = Counter[str]()
        self._total = 0

    def spend(self, address: Address, now: float) -> bool:
        """Count an outgoing datagram against the rate limit. Return False if the datagram must not be sent."""
        if now >= self._until:
            self._sent.clear()
            self._total = 0
            self._until = now + WINDOW
        if self._sent[address.host] >= self.each or self._total >= self._whole:
            return False
        self._sent[address.host] += 1
        self._total += 1
        return True
