"""Chooses the persistent ledger entries that this node republishes for offline authors, who cannot renew them.

Every member archives all originals on disk. A new or returning node must get them from the ledger, where an entry
expires after a day. So members publish the originals of offline authors, unchanged, inside entries of their own
(`ledger.republished`). One republisher is enough: if it disappears, its entries stay valid for at least three quarters
of a day, and then others take over.

The candidates for an original are the members that follow its position on the ring of tags. A candidate may fail to
republish (a bridge, a malicious member), so each round without a republisher adds more candidates.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from itertools import count
from typing import Any

from kairos_core.gossip.wire import tag_of
from kairos_core.ledger.buckets import CARRIED
from kairos_core.ledger.entry import Entry
from kairos_core.ledger.ledger import Ledger
from kairos_core.ledger.republished import (
    MAX_BATCH_BYTES,
    batches,
    encode_batch,
    halves,
    is_halved,
    originals_in,
    weight,
)
from kairos_core.model import PeerId

FIRST_CANDIDATES = 3
"""Members on the ring that may republish an original at first; the first to check does so, and the others see that. The
number is multiplied by four after each round without a republisher."""

HELD_FOR = 0.75
"""The fraction of its lease during which an entry needs no republisher; its author renews it every quarter. A higher
value leaves less time to take over; a lower one republishes entries that a busy author is about to renew."""

MAX_BATCHES = 32
"""Maximum batches of up to 16 KiB published per round; the rest waits. Together with one round's renewals they stay
within the ledger's burst limit per author."""

_SPACE = 1 << 64

OriginalHash = int
"""The hash of all bytes of an original. An entry ID omits the signature, so it would also match a forgery."""


class Republisher:
    """Chooses which ledger entries this node republishes for nodes that are offline.

    Call the method `plan` once a minute.
    """

    def __init__(self, ledger: Ledger, me: PeerId) -> None:
        self._ledger = ledger
        self._me = me
        self._tag = int.from_bytes(tag_of(me, ledger.network))
        self._batches: dict[str, tuple[Entry, tuple[OriginalHash, ...]]] = {}  # by key: each batch with its originals
        self._rounds: dict[OriginalHash, int] = {}  # rounds in which no member has republished an original
        ledger.follow(self._note)

    def _note(self, entry: Entry, *, stands: bool) -> None:
        if entry.bucket != CARRIED:
            return
        if stands and not entry.is_deleted:
            self._batches[entry.key] = (entry, self._hashes(entry))
        else:
            self._batches.pop(entry.key, None)

    def _hashes(self, entry: Entry) -> tuple[OriginalHash, ...]:
        return tuple(hash(raw) for raw in originals_in(entry, self._ledger.held))

    def plan(self, living: Iterable[bytes], unix_now: float) -> dict[str, Any]:
        """Return the writes and deletions (None) that update the entries this node republishes in the bucket `carried`.

        `living` are the tags of the live peers. Takes 5 us per original.
        """
        # Read split originals again: the second half may have arrived after the first.
        for key in [key for key in self._batches if is_halved(_name(key))]:
            entry, _ = self._batches[key]
            self._batches[key] = (entry, self._hashes(entry))
        wanted = self._wanted(sorted((*map(int.from_bytes, living), self._tag)), unix_now)
        mine = {_name(key): hashes for key, (entry, hashes) in self._batches.items() if entry.author == self._me}
        return {f"{name}/{self._me}": value for name, value in _repack(mine, wanted).items()}

    # -- choosing the originals -----------------------------------------------------------------------------------

    def _wanted(self, ring: list[int], unix_now: float) -> dict[OriginalHash, Entry]:
        """Return the entries of offline authors that this node must republish now."""
        republishers = self._republishers(unix_now)
        before = self._rounds
        self._rounds = {}
        wanted = {}
        room = MAX_BATCHES * MAX_BATCH_BYTES // 2  # the other half is for batches that must be repacked
        for entry in self._ledger.archive:
            if self._author_may_renew(entry, unix_now):
                continue
            digest = hash(entry.raw)
            if tags := republishers.get(digest):
                if self._tag in tags and self._tag == self._first(tags, entry):
                    wanted[digest] = entry
            elif room > 0 and self._distance(ring, entry) < self._candidate_count(entry, ring, before.get(digest, 0)):
                wanted[digest] = entry
                room -= weight(entry)
            else:
                self._rounds[digest] = before.get(digest, 0) + 1
        return wanted

    def _author_may_renew(self, entry: Entry, unix_now: float) -> bool:
        """Return True if an entry is still in the ledger and its author still has time to renew it."""
        held = self._ledger.held(entry.bucket, entry.key)
        return held is not None and held.id == entry.id and _is_young(entry, unix_now)

    def _republishers(self, unix_now: float) -> dict[OriginalHash, list[int]]:
        """Map each republished ledger entry to the short IDs of the nodes that republish it, including this node."""
        republishers: dict[OriginalHash, list[int]] = {}
        tags: dict[PeerId, int] = {}
        for entry, hashes in self._batches.values():
            if entry.author == self._me or _is_young(entry, unix_now):
                if entry.author not in tags:
                    tags[entry.author] = self._tag_of(entry.author)
                for digest in hashes:
                    republishers.setdefault(digest, []).append(tags[entry.author])
        return republishers

    def _candidate_count(self, entry: Entry, ring: list[int], rounds: int) -> int:
        """Return how many nodes should try to republish an entry. The number grows with each unsuccessful round."""
        if rounds == 0 and not entry.is_deleted:
            author = self._tag_of(entry.author)
            if ring[bisect_left(ring, author) % len(ring)] == author:
                return 0  # its author is back, and will sign it again
        return FIRST_CANDIDATES << 2 * min(rounds, 16)

    def _position(self, entry: Entry) -> int:
        """Return an entry's position in the hash ring of members. The next members in the ring may republish it."""
        place = f"{entry.bucket}/{entry.key}".encode()
        return int.from_bytes(hashlib.blake2b(place, digest_size=8, key=self._ledger.network).digest())

    def _distance(self, ring: list[int], entry: Entry) -> int:
        """Return how many live members have priority over this node for republishing a ledger entry."""
        return (bisect_left(ring, self._tag) - bisect_left(ring, self._position(entry))) % len(ring)

    def _first(self, tags: list[int], entry: Entry) -> int:
        """Choose which node keeps republishing a ledger entry when several nodes do. Return that node's short ID."""
        if len(tags) == 1:
            return tags[0]
        at = self._position(entry)
        return min(tags, key=lambda tag: (tag - at) % _SPACE)

    def _tag_of(self, peer: PeerId) -> int:
        return int.from_bytes(tag_of(peer, self._ledger.network))


def _name(key: str) -> str:
    return key.partition("/")[0]


def _is_young(entry: Entry, unix_now: float) -> bool:
    return unix_now < entry.signed_at + HELD_FOR * entry.ttl


# -- packing them into batches --------------------------------------------------------------------------------


def _repack(mine: Mapping[str, tuple[OriginalHash, ...]], wanted: Mapping[OriginalHash, Entry]) -> dict[str, Any]:
    """Regroup the republished ledger entries so that each is in exactly one batch. Return the changed batches.

    A batch is repacked if half of its originals are no longer wanted, or if it is half empty and more are waiting.
    """
    there = {digest for hashes in mine.values() for digest in hashes}
    new = [entry for digest, entry in wanted.items() if digest not in there]
    loose = [entry for entry in new if weight(entry) <= MAX_BATCH_BYTES]
    changes: dict[str, Any] = {}
    for name, hashes in mine.items():
        left = [wanted[digest] for digest in hashes if digest in wanted]
        has_room = bool(loose) and sum(map(weight, left)) < MAX_BATCH_BYTES // 2
        if 2 * len(left) <= len(hashes) or has_room:
            changes[name] = None
            loose += left
    names = (name for name in map(str, count()) if name not in mine or name in changes)
    for name, batch in zip(names, batches(loose), strict=False):
        changes[name] = encode_batch(batch)
    for entry in new:
        if weight(entry) > MAX_BATCH_BYTES:
            changes.update(halves(entry))
    return changes
