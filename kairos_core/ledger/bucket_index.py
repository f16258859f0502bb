"""An index of ledger entry keys by bucket, so that reading a small bucket stays fast in a large ledger."""

from __future__ import annotations

from collections.abc import Iterator

from kairos_core.ledger.entry import Entry
from kairos_core.ledger.ledger import Ledger


class BucketIndex:
    """Tracks a ledger's changes, and reads one bucket without scanning the others."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._keys: dict[str, dict[str, None]] = {}  # not sets, whose order differs between processes
        ledger.follow(self._note)

    def read(self, bucket: str, unix_now: float) -> Iterator[Entry]:
        """Yield the visible entries of one bucket, like `Ledger.read`."""
        found = (self._ledger.get(bucket, key, unix_now) for key in self._keys.get(bucket, ()))
        return (entry for entry in found if entry is not None)

    def _note(self, entry: Entry, *, stands: bool) -> None:
        bucket = entry.bucket
        key = entry.key
        keys = self._keys.setdefault(bucket, {})
        # When the archive evicts an original, the ledger may still hold another entry for that key.
        if stands or self._ledger.held(bucket, key) is not None:
            keys[key] = None
        else:
            keys.pop(key, None)
        if not keys:
            del self._keys[bucket]
