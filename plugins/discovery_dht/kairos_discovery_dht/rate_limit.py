"""A rate limit on the datagrams that this node sends: to each host and in all, in ten seconds. Pure."""

from __future__ import annotations

from collections import Counter

from kairos_core import Address

WINDOW = 10.0
"""Seconds of one window; at its end the counts begin again."""

ANSWERS_TO_ONE, ANSWERS = 200, 2000
"""Replies in ten seconds, to one host and in all. Stops an attacker who sends queries with a victim's source address
from flooding the victim through us. The machines of a site share one external address: lowering the first lets a large
site meet later."""


class Allowance:
    """Limits the datagrams of each window: at most `each` to one host, and at most `whole` in all."""

    def __init__(self, each: int, whole: int) -> None:
        """Take both limits. At most `whole` hosts are remembered, which bounds the memory."""
        self._each, self._whole = each, whole
        self._hosts: Counter[str] = Counter()
        self._until = float("-inf")

    def spend(self, address: Address, now: float) -> bool:
        """Count a datagram to an address; False when it must not be sent."""
        if now >= self._until:
            self._hosts.clear()
            self._until = now + WINDOW
        if self._hosts[address.host] >= self._each or self._hosts.total() >= self._whole:
            return False
        self._hosts[address.host] += 1
        return True
