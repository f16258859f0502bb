"""Hides peers that lack the current network secret, so that these peers get no role, tunnel or secret. No I/O."""

from __future__ import annotations

from collections import Counter

from kairos_core.cluster.removal.peer_filter import PeerFilter
from kairos_core.ledger.buckets import ORDERS, PEERS, is_kept
from kairos_core.ledger.entry import Entry
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import PeerId
from kairos_core.trust.secret_rotation import SecretRotation


class NonMembers:
    """Hides the ledger entries of peers that lack the network secret. Inactive until a signed order sets a secret."""

    def __init__(self, holder: SecretRotation, ledger: Ledger, screen: PeerFilter) -> None:
        self._rotation = holder
        self._ledger = ledger
        self._filter = screen
        self._entries: Counter[PeerId] = Counter()
        self._hidden: set[PeerId] = set()
        self._is_following = False

    def update(self) -> None:
        """Recheck which ledger authors are members, after the network secret or its recipients have changed."""
        if self._rotation.eras and not self._is_following:
            self._is_following = True
            self._ledger.follow(self._note)
        self._hide(set(filter(self._is_non_member, self._entries)))

    def _note(self, entry: Entry, *, stands: bool) -> None:
        if entry.is_deleted or is_kept(entry) or entry.bucket == ORDERS:  # these outlive honest authors too
            return
        author = entry.author
        self._entries[author] += 1 if stands else -1
        if self._entries[author] <= 0:
            del self._entries[author]
        if self._is_non_member(author) != (author in self._hidden):
            self._hide(self._hidden ^ {author})

    def _is_non_member(self, peer: PeerId) -> bool:
        return peer in self._entries and not self._rotation.counts(peer, self._ledger.held(PEERS, str(peer)))

    def _hide(self, peers: set[PeerId]) -> None:
        self._hidden = peers
        self._filter.hide("non-member", peers)
