"""Hides the authors in a ledger that are no members in the current era: they get no role, tunnel or secret. Pure."""

from __future__ import annotations

from collections import Counter

from kairos_core.cluster.peer_filter import PeerFilter
from kairos_core.ledger.buckets import ORDERS, PEERS, is_kept
from kairos_core.ledger.entry import Entry
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import PeerId
from kairos_core.trust.secret_rotation import SecretRotation


class NonMembers:
    """Follows a ledger from the first era on, and tells the screen before any reader sees an outsider's entry."""

    def __init__(self, holder: SecretRotation, ledger: Ledger, screen: PeerFilter) -> None:
        self._holder, self._ledger, self._screen = holder, ledger, screen
        self._entries: Counter[PeerId] = Counter()
        self._hidden: set[PeerId] = set()
        self._is_following = False

    def update(self) -> None:
        """Judge all authors again, since the secret or its recipients have changed."""
        if self._holder.eras and not self._is_following:
            self._is_following = True
            self._ledger.follow(self._note)
        self._hide(set(filter(self._is_outsider, self._entries)))

    def _note(self, entry: Entry, *, stands: bool) -> None:
        if entry.is_deleted or is_kept(entry) or entry.bucket == ORDERS:  # these outlive honest authors too
            return
        author = entry.author
        self._entries[author] += 1 if stands else -1
        if self._entries[author] <= 0:
            del self._entries[author]
        if self._is_outsider(author) != (author in self._hidden):
            self._hide(self._hidden ^ {author})

    def _is_outsider(self, peer: PeerId) -> bool:
        return peer in self._entries and not self._holder.counts(peer, self._ledger.held(PEERS, str(peer)))

    def _hide(self, peers: set[PeerId]) -> None:
        self._hidden = peers
        self._screen.hide("outsider", peers)
