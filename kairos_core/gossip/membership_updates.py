"""Queues outgoing membership updates. Each update is sent to a few peers, then attached to probes and their answers.

Source: Das, Gupta, Motivala 2002, "SWIM", section 4.1 (each update is piggybacked a multiple of log n times).
"""

from __future__ import annotations

from collections.abc import Iterable
from math import ceil, log10

from kairos_core.gossip.wire import MAX_UPDATES, MembershipUpdate

REPEATS = 3
"""How often an update is piggybacked after its push, per power of ten of members. Each repeat costs 13 bytes and makes
it more likely that all members get it."""

MAX_PIGGYBACKED = 6
"""Maximum updates in one probe or answer: 78 bytes. A higher limit spreads many concurrent failures sooner."""

PUSH_DELAY = 0.02
"""Seconds for which updates are batched before they are pushed; a failed switch causes many together."""


class UpdateQueue:
    """The membership updates that this node still has to send. Only the newest update about each peer is kept."""

    def __init__(self) -> None:
        self._waiting: dict[bytes, tuple[MembershipUpdate, int]] = {}  # with sends left; least sent ones first
        self._fresh: dict[bytes, MembershipUpdate] = {}
        self.due = float("inf")

    def add(self, update: MembershipUpdate, members: int, now: float) -> None:
        """Queue a membership update for sending. It replaces any older update about the same peer."""
        self._waiting.pop(update.tag, None)
        self._waiting[update.tag] = (update, REPEATS * ceil(log10(members + 1)))
        self._fresh[update.tag] = update
        self.due = min(self.due, now + PUSH_DELAY)

    def to_carry(self, first: MembershipUpdate | None = None) -> tuple[MembershipUpdate, ...]:
        """Return the updates to piggyback on a probe or answer. Each update is sent a few times.

        `first` is an update about the receiver itself. It has priority, so that the receiver can refute a suspicion.
        """
        taken = list(self._waiting.items())[: MAX_PIGGYBACKED - (first is not None)]
        for tag, (update, left) in taken:
            del self._waiting[tag]
            if left > 1:
                self._waiting[tag] = (update, left - 1)
        piggybacked = [update for _, (update, _) in taken]
        return (first, *piggybacked) if first is not None else tuple(piggybacked)

    def to_push(self, now: float) -> Iterable[tuple[MembershipUpdate, ...]]:
        """If a push is due, yield the membership updates added since the last push, in as few messages as possible."""
        if now < self.due:
            return
        items = list(self._fresh.values())
        self._fresh = {}
        self.due = float("inf")
        for at in range(0, len(items), MAX_UPDATES):
            yield tuple(items[at : at + MAX_UPDATES])
