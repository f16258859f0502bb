"""Remembers the IDs of entries that the ledger declined because they exceed a quota.

They count in the digest and the sketch as if they were stored. Otherwise two nodes with different full ledgers would
sync endlessly, sending each other megabytes that neither can accept.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from kairos_core.ledger.buckets import rank
from kairos_core.ledger.entry import Entry
from kairos_core.ledger.quota import Demand, Quota

MAX_DECLINED = 16_384
"""Maximum declined entries to remember, at 500 bytes each. Above it, the digests of nodes may differ."""

Place = tuple[str, str]
"""A bucket and a key."""


@dataclass(frozen=True, slots=True)
class Stub:
    """The fields that the ledger remembers of an entry that it declined for exceeding a quota."""

    short_id: bytes
    rank: tuple[Any, ...]
    expires_at: float
    demand: Demand


class OverQuota:
    """Remembers the ledger entries that were not stored because they exceed a size limit.

    Calls `toggle(id, sign)` on each addition (1) or removal (-1).
    """

    def __init__(self, toggle: Callable[[bytes, int], None]) -> None:
        self._toggle = toggle
        self._stubs: dict[Place, Stub] = {}
        self._ids: set[bytes] = set()

    def __len__(self) -> int:
        return len(self._stubs)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._ids)

    def __contains__(self, short_id: object) -> bool:
        return short_id in self._ids

    def is_older(self, entry: Entry) -> bool:
        """Return True if an entry is older than the declined version of the same ledger entry."""
        stub = self._stubs.get((entry.bucket, entry.key))
        return stub is not None and rank(entry) < stub.rank

    def has_room(self) -> bool:
        return len(self) < MAX_DECLINED

    def add(self, entry: Entry) -> None:
        """Remember a declined entry, replacing any older version. Its signature must already be verified."""
        self.remove(entry.bucket, entry.key)
        self._stubs[entry.bucket, entry.key] = Stub(entry.short_id, rank(entry), entry.expires_at, Demand.of(entry))
        self._ids.add(entry.short_id)
        self._toggle(entry.short_id, 1)

    def remove(self, bucket: str, key: str) -> None:
        stub = self._stubs.pop((bucket, key), None)
        if stub is not None:
            self._ids.discard(stub.short_id)
            self._toggle(stub.short_id, -1)

    def trim(self, quota: Quota, unix_now: float) -> None:
        """Forget the rejected entries that have expired or would now fit.

        The node can then fetch those that fit.
        """
        over = [place for place, stub in self._stubs.items() if stub.expires_at <= unix_now]
        for place in over:
            self.remove(*place)
        fitting = []
        for place, stub in self._stubs.items():
            if not quota.obstacle(stub.demand):
                quota.account(stub.demand, 1)  # so that all of them fit together
                fitting.append(place)
        for place in fitting:
            quota.account(self._stubs[place].demand, -1)
            self.remove(*place)
