"""Announcements to newcomers: the ids of all entries that reach this node in the first second after a peer joined here.

A newcomer has our ledger, but few nodes know the newcomer yet: until more do, new entries reach it only by chance
(`dissemination`). Of two peers that join at the same node at the same moment, neither would hear of the other. So this
node announces to each newcomer, in a few datagrams, all entries that it receives a moment later.
"""

from __future__ import annotations

from collections.abc import Iterator

from kairos_core.gossip.membership import MemberState
from kairos_core.model import Address, PeerId

WELCOME_TIME = 1.0
"""Seconds for which a newcomer gets announcements. Raising it covers slower joins, at 10 datagrams a second while
entries arrive."""

TELL_DELAY = 0.1
"""Seconds that ids are gathered before they go out. Raising it makes fewer datagrams, later."""

MAX_WELCOMED = 256
"""Newcomers that get announcements at a time. Stops a member from inventing peers and making us send to all of them;
the rest compare digests."""

MAX_TOLD = 1024
"""Ids announced to one newcomer at a time. Further entries it finds by comparing digests."""


class JoinCatchup:
    """The newcomers of the last second, and the ids to announce to each."""

    def __init__(self) -> None:
        self._newcomers: dict[PeerId, tuple[MemberState, float]] = {}
        self._ids: dict[PeerId, list[bytes]] = {}
        self.due = float("inf")

    def add(self, member: MemberState, now: float) -> None:
        """Announce new entries to this peer for the next WELCOME_TIME seconds."""
        self._newcomers = {peer: newcomer for peer, newcomer in self._newcomers.items() if newcomer[1] > now}
        if len(self._newcomers) < MAX_WELCOMED:
            self._newcomers[member.peer] = (member, now + WELCOME_TIME)

    def note(self, short_id: bytes, without: set[PeerId | None], now: float) -> None:
        """Queue the id of a new entry for all newcomers but those in `without`."""
        for peer, (_, until) in self._newcomers.items():
            ids = self._ids.setdefault(peer, [])
            if until > now and peer not in without and len(ids) < MAX_TOLD:
                ids.append(short_id)
                self.due = min(self.due, now + TELL_DELAY)

    def to_send(self, now: float) -> Iterator[tuple[Address, list[bytes]]]:
        """Yield the address and the ids for each newcomer, if announcements are due."""
        if now < self.due:
            return
        told, self._ids, self.due = self._ids, {}, float("inf")
        for peer, ids in told.items():
            newcomer = self._newcomers.get(peer)
            if ids and newcomer is not None and newcomer[0].address is not None:
                yield newcomer[0].address, ids
