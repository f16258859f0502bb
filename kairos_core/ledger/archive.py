"""The archive: keeps persistent ledger entries, such as values and roles set by users, after they expire.

The ledger drops an entry when its lease expires. For each persistent key (`is_kept`), the archive keeps the winning
*original*: the entry as its author signed it. Originals come from the ledger, from this machine's disk, and from
members that republish them for offline authors (`republished`). A republisher cannot change an original, because the
author signed it. Nor can it restore a replaced or deleted entry: the later original wins (`standing`), and deletions
are archived too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from kairos_core.ledger.buckets import VALUES, is_kept, standing, written_at
from kairos_core.ledger.entry import Entry
from kairos_core.ledger.hybrid_clock import MAX_AHEAD
from kairos_core.ledger.quota import Use

Place = tuple[str, str]
"""A bucket and a key."""

MAX_KEPT = 32_768
"""Maximum expired originals. Stops a client that keeps creating keys from permanently filling memory and disks. A
higher limit remembers more deletions, at 250 bytes of memory and of disk each, on every node."""

MAX_KEPT_BYTES = 8 << 20
"""Maximum bytes of expired originals: a quarter of the ledger's capacity, because members republish them in it."""


class Archive:
    """Stores persistent ledger entries by bucket and key, even after they have expired."""

    def __init__(self, tell: Callable[[Entry, Entry | None], None]) -> None:
        """Create an empty archive. The archive calls `tell(new, previous)` whenever it stores an entry."""
        self._on_archived = tell
        self._entries: dict[Place, Entry] = {}
        # The expired originals, without deletions; `trim` recounts them.
        self._count = 0
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[Entry]:
        return iter(self._entries.values())

    def get(self, bucket: str, key: str) -> Entry | None:
        return self._entries.get((bucket, key))

    def keeps(self, entry: Entry) -> bool:
        """Return True if an entry belongs in the archive: it is persistent, or its key is already archived."""
        return (entry.bucket, entry.key) in self._entries or is_kept(entry)

    def is_news(self, entry: Entry, unix_now: float) -> bool:
        """Return True if the archive should store this entry, because it has no better version of it.

        An archived version that is dated too far in the future always loses against a correctly dated entry.
        """
        if not self.keeps(entry):
            return False
        current = self._entries.get((entry.bucket, entry.key))
        if current is None:
            return True
        is_current_hidden, is_hidden = (unix_now < each.signed_at - MAX_AHEAD for each in (current, entry))
        return (is_current_hidden and not is_hidden) or standing(entry) > standing(current)

    def has_room(self, entry: Entry) -> bool:
        """Return True if the archive has room for an entry. A full archive rejects only values with new entry keys.

        `trim` evicts values to make room for other entries, so deleting or setting a role always works. Old deletions
        are evicted before values, so a client that keeps creating and deleting keys does not fill the archive.
        """
        is_new = entry.bucket == VALUES and not entry.is_deleted and (entry.bucket, entry.key) not in self._entries
        return not is_new or (self._count < MAX_KEPT and self._bytes + len(entry.raw) <= MAX_KEPT_BYTES)

    def uses(self) -> tuple[Use, ...]:
        """Return how much of each of the archive's limits is in use."""
        size = self._bytes / (1 << 20)
        limit = MAX_KEPT_BYTES / (1 << 20)
        return (
            Use("values of machines that are away", self._count, MAX_KEPT),
            Use("values of machines that are away", size, limit, " MiB"),
        )

    def place(self, entry: Entry, unix_now: float) -> None:
        """Archive an entry, replacing the previous one for its key. The caller has verified its signature."""
        place = (entry.bucket, entry.key)
        if entry.expires_at <= unix_now and not entry.is_deleted:
            self._count = self._count + 1
            self._bytes = self._bytes + len(entry.raw)
        previous = self._entries.get(place)
        self._entries[place] = entry
        self._on_archived(entry, previous)

    def trim(self, unix_now: float) -> list[Entry]:
        """Remove and return expired entries until the remaining expired entries fit the archive's limits.

        The `values` bucket is evicted first. Its deletions go first, oldest first: only a machine that was offline for
        longer could restore such a value. Then the newest values go, so that new data cannot displace existing data.
        """
        expired = [entry for entry in self._entries.values() if entry.expires_at <= unix_now]
        count = len(expired)
        size = sum(len(entry.raw) for entry in expired)
        evicted: list[Entry] = []
        if count > MAX_KEPT or size > MAX_KEPT_BYTES:
            expired.sort(key=_eviction_order)
            while count > MAX_KEPT or size > MAX_KEPT_BYTES:
                entry = expired[len(evicted)]
                del self._entries[entry.bucket, entry.key]
                count = count - 1
                size = size - len(entry.raw)
                evicted.append(entry)
        staying = [len(entry.raw) for entry in expired[len(evicted) :] if not entry.is_deleted]
        self._count = len(staying)
        self._bytes = sum(staying)
        return evicted


def _eviction_order(entry: Entry) -> tuple[bool, bool, int, bytes]:
    written = written_at(entry)
    return entry.bucket != VALUES, not entry.is_deleted, written if entry.is_deleted else -written, entry.id
