"""Helps a new peer catch up: for one second after it joins, this node sends it the IDs of new ledger entries.

The new peer has our ledger, but few nodes know it yet, so new entries reach it only by chance (`dissemination`).
Without these announcements, two peers that join through the same node at the same time would miss each other.
"""

from __future__ import annotations

from collections.abc import Iterator

from kairos_core.gossip.membership import MemberState
from kairos_core.model import Address, PeerId

CATCHUP_TIME = 1.0
"""Seconds for which a new peer gets announcements, at up to 10 datagrams a second. Longer covers slower joins."""

BATCH_DELAY = 0.1
"""Seconds for which IDs are batched before they are sent. A longer delay needs fewer datagrams."""

MAX_NEW_PEERS = 256
"""Maximum new peers that get announcements concurrently; the rest compare digests. Bounds the cost of fake peers."""

MAX_ANNOUNCED = 1024
"""Maximum IDs in one batch for a new peer. It finds further entries by comparing digests."""


class JoinCatchup:
    """The peers that joined in the last second, and the IDs of the ledger entries to announce to each."""

    def __init__(self) -> None:
        self._newcomers: dict[PeerId, tuple[MemberState, float]] = {}
        self._ids: dict[PeerId, list[bytes]] = {}
        self.due = float("inf")

    def add(self, member: MemberState, now: float) -> None:
        """Announce new entries to this peer for the next CATCHUP_TIME seconds."""
        self._newcomers = {peer: newcomer for peer, newcomer in self._newcomers.items() if newcomer[1] > now}
        if len(self._newcomers) < MAX_NEW_PEERS:
            self._newcomers[member.peer] = (member, now + CATCHUP_TIME)

    def note(self, short_id: bytes, without: set[PeerId | None], now: float) -> None:
        """Queue a new entry's ID for announcement to all recently joined peers, except those in `without`."""
        for peer, (_, until) in self._newcomers.items():
            ids = self._ids.setdefault(peer, [])
            if until > now and peer not in without and len(ids) < MAX_ANNOUNCED:
                ids.append(short_id)
                self.due = min(self.due, now + BATCH_DELAY)

    def to_send(self, now: float) -> Iterator[tuple[Address, list[bytes]]]:
        """Yield each recently joined peer's address and the entry IDs for it, if announcements are due."""
        if now < self.due:
            return
        queued = self._ids
        self._ids = {}
        self.due = float("inf")
        for peer, ids in queued.items():
            newcomer = self._newcomers.get(peer)
            if ids and newcomer is not None and newcomer[0].address is not None:
                yield newcomer[0].address, ids
