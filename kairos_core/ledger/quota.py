"""The quotas of the ledger: its limits, the share of each author, and a reserve for the nodes' own entries.

People and programs may write values without end. The entries that nodes need to form a cluster, or to let a new machine
in, are few. So values and carried originals fill the ledger up to its limits, and all other entries have a reserve
beyond them. This node stops setting values well before the limits, so that nodes of versions without a reserve find
room too.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from kairos_core.ledger.buckets import CARRIED, VALUES
from kairos_core.ledger.entry import MAX_ENTRY, Entry
from kairos_core.model import PeerId

MAX_ENTRIES = 65_536
"""Entries in the ledger. Stops a member from filling every node's memory with small entries."""

MAX_BYTES = 32 << 20
"""Bytes of all entries. Stops a member from filling every node's memory with large entries."""

RESERVED_ENTRIES, RESERVED_BYTES = 8192, 8 << 20
"""Entries and bytes that the nodes' own entries may take beyond these two limits: at ten entries and 3 kB a machine,
800 machines can join a full ledger. Raising it costs as much memory on every node."""

MAX_PER_AUTHOR = 4096
"""Values of one author, and as many entries of all other kinds. Stops one member from taking the whole ledger."""

MAX_TRACES = 16_384
"""Values of one author, deleted ones included: a deletion takes 250 bytes for a day. Stops a program that makes and
deletes keys all the time."""

AUTHOR_BYTES = 10 << 20
"""Bytes of one author's values, and of all its other entries, once half of the ledger is taken; until then there is
room for all. It is more than `archive.MAX_KEPT_BYTES`, since one member may carry all of that. Raising it lets fewer
members fill the ledger."""

LEFT_ENTRIES, LEFT_BYTES, LEFT_PER_AUTHOR = 4096, 12 << 20, 1024
"""Entries, bytes and values of one author that are still free when this node refuses to set new values: 8 MiB for
carried originals (the whole archive), the rest for the entries of nodes. Raising it refuses sooner."""

ENTRY_OVERHEAD = 130
"""Bytes that an entry takes beside its names and its value, rounded up. They do not change when an entry is signed
again, so an entry within the limits stays within them."""

MAKES_ROOM = "Delete values that nobody needs: kairos ledger get values, kairos ledger delete values KEY"
"""The advice for a full ledger."""

_MIB = 1 << 20


@dataclass(slots=True)
class Share:
    """The entries and bytes that one author has in the ledger."""

    values: int = 0  # without deleted ones
    deleted: int = 0
    value_bytes: int = 0
    others: int = 0
    other_bytes: int = 0


class Demand(NamedTuple):
    """The room that an entry takes, and its author. A tuple costs half, and each entry that comes needs one."""

    author: PeerId
    is_value: bool
    has_reserve: bool
    is_trace: bool  # a deleted value, of which only the key is left
    size: int

    @classmethod
    def of(cls, entry: Entry) -> Demand:
        """Return the demand of an entry. A member that lies may sign a deletion with a value: that is no trace."""
        is_value = entry.bucket == VALUES
        is_trace = is_value and entry.is_deleted and not entry.value
        has_reserve = is_trace or not (is_value or entry.bucket == CARRIED)
        size = len(entry.bucket) + len(entry.key.encode()) + len(entry.value) + ENTRY_OVERHEAD
        return cls(entry.author, is_value, has_reserve, is_trace, size)


@dataclass(frozen=True, slots=True)
class Use:
    """The used part of one limit on setting values."""

    what: str
    used: float
    limit: float
    unit: str = ""

    @property
    def part(self) -> float:
        return self.used / self.limit

    @property
    def is_full(self) -> bool:
        """Whether no further value fits, however large it is."""
        return self.used + (MAX_ENTRY / _MIB if self.unit else 1) > self.limit

    def __str__(self) -> str:
        figures = f"{self.used:.1f} of {self.limit:.1f}" if self.unit else f"{self.used:.0f} of {self.limit:.0f}"
        return f"{self.what}: {figures}{self.unit}"


class Quota:
    """Counts entries and bytes in the ledger, and compares them with the limits."""

    def __init__(self) -> None:
        self.entries, self.size = 0, 0
        self._shares: dict[PeerId, Share] = {}

    def share(self, author: PeerId) -> Share:
        """Return the share of an author. The caller must not change it."""
        return self._shares.get(author) or Share()

    def largest(self) -> tuple[PeerId, Share] | None:
        """Return the author whose values take the most bytes."""
        return max(self._shares.items(), key=lambda item: item[1].value_bytes, default=None)

    def account(self, demand: Demand, sign: int) -> None:
        """Count an entry that was added (1) or removed (-1)."""
        size = sign * demand.size
        self.entries, self.size = self.entries + sign, self.size + size
        share = self._shares.setdefault(demand.author, Share())
        if demand.is_trace:
            share.deleted += sign
        elif demand.is_value:
            share.values, share.value_bytes = share.values + sign, share.value_bytes + size
        else:
            share.others, share.other_bytes = share.others + sign, share.other_bytes + size
        if share == Share():
            del self._shares[demand.author]

    def obstacle(self, demand: Demand, current: Demand | None = None) -> str:
        """Return the limit that keeps an entry out, "" if there is room; `current` is what it replaces.

        There is always room for an entry that takes no more than it frees.
        """
        added = demand.size - (current.size if current else 0)
        if current is None and self.entries >= MAX_ENTRIES + RESERVED_ENTRIES * demand.has_reserve:
            return "entries"
        if added > 0 and self.size + added > MAX_BYTES + RESERVED_BYTES * demand.has_reserve:
            return "bytes"
        if current is None and self._has_many(demand):
            return "entries of one author"
        if added > 0 and self.size + added > MAX_BYTES // 2 and self._has_much(demand, current):
            return "bytes of one author"
        return ""

    def _has_many(self, demand: Demand) -> bool:
        """Say whether the author has as many entries of this kind as it may."""
        share = self.share(demand.author)
        if not demand.is_value:
            return share.others >= MAX_PER_AUTHOR
        is_over = share.values >= MAX_PER_AUTHOR and not demand.is_trace
        return is_over or share.values + share.deleted >= MAX_TRACES

    def _has_much(self, demand: Demand, current: Demand | None) -> bool:
        """Say whether the author would have more bytes of this kind than it may."""
        if demand.is_trace:
            return False
        share = self.share(demand.author)
        taken = share.value_bytes if demand.is_value else share.other_bytes
        is_counted = current is not None and current.author == demand.author and not current.is_trace
        return taken + demand.size - (current.size if current and is_counted else 0) > AUTHOR_BYTES

    def refusal(self, demand: Demand, current: Demand | None = None) -> Use | None:
        """Return the limit that forbids this node to set a value. Deletions, and values that do not grow, are free."""
        is_new = current is None or current.is_trace
        if not demand.is_value or demand.is_trace or not (is_new or (current and demand.size > current.size)):
            return None
        return next((use for use in self.uses(demand.author) if use.is_full and (is_new or use.unit)), None)

    def uses(self, author: PeerId) -> tuple[Use, ...]:
        """Return the use of each limit up to which this node, as the author, sets new values."""
        share = self.share(author)
        size, own = self.size / _MIB, share.value_bytes / _MIB
        quota = max(AUTHOR_BYTES / _MIB, own + MAX_BYTES / 2 / _MIB - size)
        return (
            Use("the whole ledger", size, (MAX_BYTES - LEFT_BYTES) / _MIB, " MiB"),
            Use("entries in the whole ledger", self.entries, MAX_ENTRIES - LEFT_ENTRIES),
            Use("values that this machine has set", share.values, MAX_PER_AUTHOR - LEFT_PER_AUTHOR),
            Use("values that this machine has set or deleted today", share.values + share.deleted, MAX_TRACES),
            Use("values that this machine has set", own, quota, " MiB"),
        )
