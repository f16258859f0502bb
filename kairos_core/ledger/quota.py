"""The ledger's size limits (quotas): in total and per author, with space reserved for the nodes' own entries.

Users and API clients may write any number of values, while nodes need only a few entries to form or join a cluster. So
values and republished entries may fill the ledger up to its limits, and all other entries have a reserve above them.
This node stops setting values well below the limits, because other nodes may be setting values at the same time.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from kairos_core.ledger.buckets import CARRIED, VALUES
from kairos_core.ledger.entry import MAX_ENTRY, Entry
from kairos_core.model import Command, PeerId, Remedy

MAX_ENTRIES = 65_536
"""Entries in the ledger. Stops a member from filling every node's memory with small entries."""

MAX_BYTES = 32 << 20
"""Bytes of all entries. Stops a member from filling every node's memory with large entries."""

RESERVED_ENTRIES = 8192
"""Entries above MAX_ENTRIES that are reserved for the nodes' own entries. At ten entries per machine, 800 machines can
join a full ledger."""

RESERVED_BYTES = 8 << 20
"""Bytes above MAX_BYTES that are reserved for the nodes' own entries, of which a machine needs 3 kB. The reserve can
use this much memory on every node."""

MAX_PER_AUTHOR = 4096
"""Maximum values per author, and separately its maximum other entries. Stops one member from filling the ledger."""

MAX_WITH_TOMBSTONES = 16_384
"""Maximum values per author including tombstones (250 bytes for a day). Limits creating and deleting keys in a loop."""

AUTHOR_BYTES = 10 << 20
"""Maximum bytes of one author's values, and separately of its other entries. Applies once the ledger is half full. It
exceeds `archive.MAX_KEPT_BYTES`, because one member may republish the whole archive. With a higher limit, fewer members
can fill the ledger."""

LEFT_ENTRIES = 4096
"""Entries that are still free when this node stops setting new values. They are for the nodes' own entries."""

LEFT_BYTES = 12 << 20
"""Bytes that are still free when this node stops setting new values: 8 MiB for republishing the whole archive, and the
rest for the nodes' own entries."""

LEFT_PER_AUTHOR = 1024
"""Values of its own quota that are still free when this node stops setting new values."""

ENTRY_OVERHEAD = 130
"""Bytes per entry besides its bucket, key and value, rounded up. Constant, so a renewal never exceeds a limit."""

MAKES_ROOM = Remedy(
    "Delete values that nobody needs: ",
    Command("kairos ledger get values"),
    ", ",
    Command("kairos ledger delete values KEY"),
)
"""The advice for a full ledger."""

_MIB = 1 << 20


@dataclass(slots=True)
class Share:
    """The number of entries and bytes that one author has in the ledger."""

    values: int = 0  # without deleted ones
    deleted: int = 0
    value_bytes: int = 0
    others: int = 0
    other_bytes: int = 0


class Demand(NamedTuple):
    """The author of a ledger entry and the space that the entry uses. This is a tuple for speed."""

    author: PeerId
    is_value: bool
    has_reserve: bool
    is_trace: bool  # the tombstone of a value
    size: int

    @classmethod
    def of(cls, entry: Entry) -> Demand:
        """Return the ledger space that an entry uses.

        A malicious deletion that contains a value counts as a value.
        """
        is_value = entry.bucket == VALUES
        is_trace = is_value and entry.is_deleted and not entry.value
        has_reserve = is_trace or not (is_value or entry.bucket == CARRIED)
        size = len(entry.bucket) + len(entry.key.encode()) + len(entry.value) + ENTRY_OVERHEAD
        return cls(entry.author, is_value, has_reserve, is_trace, size)


@dataclass(frozen=True, slots=True)
class Use:
    """One size limit of the ledger, and how much of that limit is in use."""

    what: str
    used: float
    limit: float
    unit: str = ""

    @property
    def part(self) -> float:
        return self.used / self.limit

    @property
    def is_full(self) -> bool:
        """True if this limit has no room left for a value of the maximum size."""
        return self.used + (MAX_ENTRY / _MIB if self.unit else 1) > self.limit

    def __str__(self) -> str:
        amount = f"{self.used:.1f} of {self.limit:.1f}" if self.unit else f"{self.used:.0f} of {self.limit:.0f}"
        return f"{self.what}: {amount}{self.unit}"


class Quota:
    """Counts entries and bytes in the ledger, and compares them with the limits."""

    def __init__(self) -> None:
        self.entries = 0
        self.size = 0
        self._shares: dict[PeerId, Share] = {}

    def share(self, author: PeerId) -> Share:
        """Return the ledger space that an author uses. The caller must not modify the result."""
        return self._shares.get(author) or Share()

    def largest(self) -> tuple[PeerId, Share] | None:
        """Return the author whose values take the most bytes."""
        return max(self._shares.items(), key=lambda item: item[1].value_bytes, default=None)

    def account(self, demand: Demand, sign: int) -> None:
        """Update the quota usage for an entry that was added (1) or removed (-1)."""
        size = sign * demand.size
        self.entries = self.entries + sign
        self.size = self.size + size
        share = self._shares.setdefault(demand.author, Share())
        if demand.is_trace:
            share.deleted += sign
        elif demand.is_value:
            share.values = share.values + sign
            share.value_bytes = share.value_bytes + size
        else:
            share.others = share.others + sign
            share.other_bytes = share.other_bytes + size
        if share == Share():
            del self._shares[demand.author]

    def obstacle(self, demand: Demand, current: Demand | None = None) -> str:
        """Return the name of the size limit that an entry would exceed, or "" if the entry fits.

        `current` is the entry that would be replaced.

        An entry that is no larger than the one it replaces always fits.
        """
        added = demand.size - (current.size if current else 0)
        if current is None and self.entries >= MAX_ENTRIES + RESERVED_ENTRIES * demand.has_reserve:
            return "entries"
        if added > 0 and self.size + added > MAX_BYTES + RESERVED_BYTES * demand.has_reserve:
            return "bytes"
        if current is None and self._exceeds_count(demand):
            return "entries of one author"
        if added > 0 and self.size + added > MAX_BYTES // 2 and self._exceeds_bytes(demand, current):
            return "bytes of one author"
        return ""

    def _exceeds_count(self, demand: Demand) -> bool:
        """Return True if the author has reached its limit on the number of entries of this kind."""
        share = self.share(demand.author)
        if not demand.is_value:
            return share.others >= MAX_PER_AUTHOR
        is_over = share.values >= MAX_PER_AUTHOR and not demand.is_trace
        return is_over or share.values + share.deleted >= MAX_WITH_TOMBSTONES

    def _exceeds_bytes(self, demand: Demand, current: Demand | None) -> bool:
        """Return True if the entry would exceed its author's limit on the bytes for entries of this kind."""
        if demand.is_trace:
            return False
        share = self.share(demand.author)
        taken = share.value_bytes if demand.is_value else share.other_bytes
        is_counted = current is not None and current.author == demand.author and not current.is_trace
        return taken + demand.size - (current.size if current and is_counted else 0) > AUTHOR_BYTES

    def refusal(self, demand: Demand, current: Demand | None = None) -> Use | None:
        """Return the size limit that prevents this node from writing a value, or None if the value fits.

        A write that adds no data is always allowed.
        """
        is_new = current is None or current.is_trace
        if not demand.is_value or demand.is_trace or not (is_new or (current and demand.size > current.size)):
            return None
        return next((use for use in self.uses(demand.author) if use.is_full and (is_new or use.unit)), None)

    def uses(self, author: PeerId) -> tuple[Use, ...]:
        """Return the size limits for new values that `author` (this node) writes, each with its current usage."""
        share = self.share(author)
        size = self.size / _MIB
        own = share.value_bytes / _MIB
        quota = max(AUTHOR_BYTES / _MIB, own + MAX_BYTES / 2 / _MIB - size)
        return (
            Use("the whole ledger", size, (MAX_BYTES - LEFT_BYTES) / _MIB, " MiB"),
            Use("entries in the whole ledger", self.entries, MAX_ENTRIES - LEFT_ENTRIES),
            Use("values that this machine has set", share.values, MAX_PER_AUTHOR - LEFT_PER_AUTHOR),
            Use("values that this machine has set or deleted today", share.values + share.deleted, MAX_WITH_TOMBSTONES),
            Use("values that this machine has set", own, quota, " MiB"),
        )
