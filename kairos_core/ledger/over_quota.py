"""Entries for which the ledger has no room: known by their ids alone.

They count in the digest and in the sketch as if they were held. Else two nodes with full ledgers that hold different
entries would compare them without end, and send each other megabytes that neither can take.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from kairos_core.ledger.buckets import rank
from kairos_core.ledger.entry import Entry
from kairos_core.ledger.quota import Demand, Quota

MAX_DECLINED = 16_384
"""Declined entries remembered, at 500 bytes each. Raising it keeps the digests of nodes equal that have declined
more."""

Place = tuple[str, str]
"""A bucket and a key."""


@dataclass(frozen=True, slots=True)
class Stub:
    """The parts of a declined entry that are remembered."""

    short_id: bytes
    rank: tuple[Any, ...]
    expires_at: float
    demand: Demand


class OverQuota:
    """The stubs by place. `toggle(id, sign)` is called for each stub that is added (1) or removed (-1)."""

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
        """Say whether an entry is older than the declined entry of its place."""
        stub = self._stubs.get((entry.bucket, entry.key))
        return stub is not None and rank(entry) < stub.rank

    def has_room(self) -> bool:
        return len(self) < MAX_DECLINED

    def add(self, entry: Entry) -> None:
        """Remember a declined entry in place of an older one. The caller has checked its signature."""
        self.remove(entry.bucket, entry.key)
        self._stubs[entry.bucket, entry.key] = Stub(entry.short_id, rank(entry), entry.expires_at, Demand.of(entry))
        self._ids.add(entry.short_id)
        self._toggle(entry.short_id, 1)

    def remove(self, bucket: str, key: str) -> None:
        """Forget the declined entry of a place, if there is one."""
        stub = self._stubs.pop((bucket, key), None)
        if stub is not None:
            self._ids.discard(stub.short_id)
            self._toggle(stub.short_id, -1)

    def trim(self, quota: Quota, unix_now: float) -> None:
        """Forget declined entries that are past their lease or fit by now: this node will ask peers for them again."""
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
