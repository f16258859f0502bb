"""Remembers the entries of this node that the ledger has refused, so that the status shows them. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from kairos_core.ledger import buckets
from kairos_core.ledger.buckets import Policy, policy_of

MAX_REFUSED = 256
"""Refused entries that are remembered. Bounds the memory if a plugin keeps trying new topics."""

_NOT_RETRIED = frozenset(
    (
        buckets.ASSIGNMENTS,
        buckets.CARRIED,
        buckets.CLUSTERS,
        buckets.CONTINUATIONS,
        buckets.DECISIONS,
        buckets.DEPARTURES,
        buckets.FAREWELLS,
        buckets.LEASES,
        buckets.ORDERS,
        buckets.SECRETS,
        buckets.VPN_PEERS,
    )
)
"""Buckets in which a late write could be wrong: the writer decides again each time, or a command has failed."""


@dataclass(frozen=True, slots=True)
class RefusedEntry:
    """The last write to a key, which has failed. Peers still read the value from before."""

    bucket: str
    key: str
    value: Any
    reason: str


class RefusedEntries:
    """The keys whose last write has failed, whether or not the writer has reported the error."""

    def __init__(self) -> None:
        self._refused: dict[tuple[str, str], RefusedEntry] = {}

    def __iter__(self) -> Iterator[RefusedEntry]:
        return iter(self._refused.values())

    def add(self, entry: RefusedEntry) -> None:
        """Record a failed write. Shared buckets are left out: a user writes those, and gets the error."""
        place = (entry.bucket, entry.key)
        has_room = place in self._refused or len(self._refused) < MAX_REFUSED
        if has_room and policy_of(entry.bucket) is not Policy.LWW:
            self._refused[place] = entry

    def discard(self, bucket: str, key: str) -> None:
        """Record that a key has the value that its writer wants."""
        self._refused.pop((bucket, key), None)

    def take(self) -> list[RefusedEntry]:
        """Forget all entries, and return those that may be written again without asking their writers."""
        refused = list(self)
        self._refused.clear()
        return [each for each in refused if policy_of(each.bucket) is Policy.OWN and each.bucket not in _NOT_RETRIED]
