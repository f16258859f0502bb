"""The blocklist: peers and addresses whose entries are refused for a while, since they sent forged ones.

Honest members check the signature of each entry that they pass on, so they never send a forged one; each costs us a
signature to verify. Over a stream the culprit is a peer, which TLS has authenticated. A datagram proves only that its
sender has the network's key. So there the culprit is the source address, and never the peer that the datagram names:
else one member could have all others blocked. Only entries are refused. Pings are answered, so no blocked peer is
called dead. Blocked entries are counted under the drop `shunned`.
"""

from __future__ import annotations

from collections.abc import Hashable

from kairos_core.rate_limit import RateLimiter

FORGERY_RATE, FORGERIES = 0.1, 8.0
"""Forged entries that are forgiven each second, and at once. Raising it lets a forger cost us more: 140 us for each."""

BLOCK_DURATION = 60.0
"""Seconds that a culprit stays on the list. Raising it makes forgers cost us less, and blocks honest peers for longer
where a fault of ours was taken for a forgery."""

MAX_BLOCKED = 1024
"""Culprits remembered. Stops a forger that changes its address from filling our memory; each address costs it
FORGERIES."""


class Blocklist:
    """The peers and addresses that have sent forged entries of late."""

    def __init__(self) -> None:
        self._forgiven = RateLimiter(FORGERY_RATE, FORGERIES)
        self._until: dict[Hashable, float] = {}

    def blame(self, culprit: Hashable, now: float) -> None:
        """Count a forged entry from a peer or an address, and block it when they are too many."""
        self._forgiven.spend(culprit, 1.0, now)
        if not self._forgiven.has(culprit, 1.0, now):
            self._until.pop(culprit, None)
            self._until[culprit] = now + BLOCK_DURATION
            if len(self._until) > MAX_BLOCKED:
                del self._until[next(iter(self._until))]

    def has(self, culprit: Hashable, now: float) -> bool:
        """Say whether entries from a peer or an address are refused now."""
        return self._until.get(culprit, now) > now
