"""Temporarily rejects ledger entries from peers and addresses that have sent forged entries.

Honest members verify each entry before forwarding it, so they never send a forged one; each costs us a signature check.
On a stream we block the peer, which TLS has authenticated. A datagram proves only that its sender has the network key,
so we block its source address, never the peer that it names: otherwise one member could get all others blocked. Pings
are still answered, so a blocked peer is not declared dead. Blocked entries are counted as `shunned`.
"""

from __future__ import annotations

from collections.abc import Hashable

from kairos_core.net.rate_limit import RateLimiter

FORGERY_RATE = 0.1
"""Forged entries per second that are tolerated before their sender is blocked. Each costs 140 us to verify."""

FORGERIES = 8.0
"""Forged entries that are tolerated in one burst."""

BLOCK_DURATION = 60.0
"""Seconds that a sender stays blocked. A longer time saves CPU, but also affects peers that are blocked by mistake."""

MAX_BLOCKED = 1024
"""Maximum blocked senders. Bounds memory if an attacker changes addresses, each costing it FORGERIES forgeries."""


class Blocklist:
    """The peers and addresses that recently sent forged entries."""

    def __init__(self) -> None:
        self._allowance = RateLimiter(FORGERY_RATE, FORGERIES)
        self._until: dict[Hashable, float] = {}

    def blame(self, culprit: Hashable, now: float) -> None:
        """Count a forged entry from a peer or an address, and block the sender if it exceeds the limit."""
        self._allowance.spend(culprit, 1.0, now)
        if not self._allowance.has(culprit, 1.0, now):
            self._until.pop(culprit, None)
            self._until[culprit] = now + BLOCK_DURATION
            if len(self._until) > MAX_BLOCKED:
                del self._until[next(iter(self._until))]

    def has(self, culprit: Hashable, now: float) -> bool:
        """Return True if entries from this peer or address are blocked."""
        return self._until.get(culprit, now) > now
