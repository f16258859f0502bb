"""The keys of each bucket, so that reading a small bucket costs the same however many values people have set."""

from __future__ import annotations

from collections.abc import Iterator

from kairos_core.ledger.entry import Entry
from kairos_core.ledger.ledger import Ledger


class BucketIndex:
    """Follows a ledger, and reads one bucket of it without a look at the others."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._keys: dict[str, dict[str, None]] = {}  # no sets: their order differs from process to process
        ledger.follow(self._note)

    def read(self, bucket: str, unix_now: float) -> Iterator[Entry]:
        """Yield the entries of a bucket that readers see, as `Ledger.read` does of all."""
        found = (self._ledger.get(bucket, key, unix_now) for key in self._keys.get(bucket, ()))
        return (entry for entry in found if entry is not None)

    def _note(self, entry: Entry, *, stands: bool) -> None:
        bucket, key = entry.bucket, entry.key
        keys = self._keys.setdefault(bucket, {})
        # Where the archive forgets an original, the entry that it hid may stand in its place.
        if stands or self._ledger.held(bucket, key) is not None:
            keys[key] = None
        else:
            keys.pop(key, None)
        if not keys:
            del self._keys[bucket]
