"""The archive: entries that people and programs have set, kept until somebody replaces them, even after their lease.

The ledger forgets an entry when its lease ends. The archive keeps the greatest original of each kept place (`is_kept`):
the entry as its author signed it. Originals come from the ledger, from this machine's disk and from members that carry
them for authors who are away (`cargo`). A member that brings an original cannot change it, since the signature is the
author's. Nor can it bring back an entry that was replaced or deleted: of two originals the greater stays (`standing`),
and deletions are kept too.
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
"""Originals past their lease. Stops a program that makes new keys without end from filling memories and disks for
good. Raising it remembers more deletions, at 250 bytes of memory and of disk each, on every node."""

MAX_KEPT_BYTES = 8 << 20
"""Bytes of all originals past their lease: a quarter of what a ledger holds, since members carry them in it."""


class Archive:
    """The originals by place. `tell` is called for each original that replaces another or is removed."""

    def __init__(self, tell: Callable[[Entry, Entry | None], None]) -> None:
        """`tell` takes the new entry and the entry that it replaces."""
        self._tell = tell
        self._entries: dict[Place, Entry] = {}
        self._count, self._bytes = 0, 0  # of originals past their lease that give way to no value; `trim` counts anew

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[Entry]:
        return iter(self._entries.values())

    def get(self, bucket: str, key: str) -> Entry | None:
        """Return the original under a bucket and a key."""
        return self._entries.get((bucket, key))

    def keeps(self, entry: Entry) -> bool:
        """Say whether the archive keeps the place of an entry; it keeps deletions of kept entries too."""
        return (entry.bucket, entry.key) in self._entries or is_kept(entry)

    def is_news(self, entry: Entry, unix_now: float) -> bool:
        """Say whether an entry would replace the original at its place. One from too far ahead yields to any other."""
        if not self.keeps(entry):
            return False
        current = self._entries.get((entry.bucket, entry.key))
        if current is None:
            return True
        gives_way, is_hidden = (unix_now < each.signed_at - MAX_AHEAD for each in (current, entry))
        return (gives_way and not is_hidden) or standing(entry) > standing(current)

    def has_room(self, entry: Entry) -> bool:
        """Say whether an original may be added: when the archive is full, no value under a new key.

        All else may, and values give way to it (`trim`); nobody is kept from deleting, or from setting a role. Old
        deletions give way to values, so a program that makes and deletes keys all the time does not fill it.
        """
        is_new = entry.bucket == VALUES and not entry.is_deleted and (entry.bucket, entry.key) not in self._entries
        return not is_new or (self._count < MAX_KEPT and self._bytes + len(entry.raw) <= MAX_KEPT_BYTES)

    def uses(self) -> tuple[Use, ...]:
        """Return how far the limits of the archive are used."""
        size, limit = self._bytes / (1 << 20), MAX_KEPT_BYTES / (1 << 20)
        return (
            Use("values of machines that are away", self._count, MAX_KEPT),
            Use("values of machines that are away", size, limit, " MiB"),
        )

    def place(self, entry: Entry, unix_now: float) -> None:
        """Keep an entry that replaces the original at its place. The caller has checked its signature."""
        place = (entry.bucket, entry.key)
        if entry.expires_at <= unix_now and not entry.is_deleted:
            self._count, self._bytes = self._count + 1, self._bytes + len(entry.raw)
        previous = self._entries.get(place)
        self._entries[place] = entry
        self._tell(entry, previous)

    def trim(self, unix_now: float) -> list[Entry]:
        """Forget originals over the limits, and return them. The ledger limits those within their lease.

        Values go before all else. Of those the deletions go first, beginning with the oldest: only a machine that has
        been off for longer could bring such a value back. Then the youngest go: nobody pushes out what was there.
        """
        past = [entry for entry in self._entries.values() if entry.expires_at <= unix_now]
        count, size = len(past), sum(len(entry.raw) for entry in past)
        gone: list[Entry] = []
        if count > MAX_KEPT or size > MAX_KEPT_BYTES:
            past.sort(key=_order_to_go)
            while count > MAX_KEPT or size > MAX_KEPT_BYTES:
                entry = past[len(gone)]
                del self._entries[entry.bucket, entry.key]
                count, size = count - 1, size - len(entry.raw)
                gone.append(entry)
        staying = [len(entry.raw) for entry in past[len(gone) :] if not entry.is_deleted]
        self._count, self._bytes = len(staying), sum(staying)
        return gone


def _order_to_go(entry: Entry) -> tuple[bool, bool, int, bytes]:
    written = written_at(entry)
    return entry.bucket != VALUES, not entry.is_deleted, written if entry.is_deleted else -written, entry.id
