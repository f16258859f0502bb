"""Counts the relay's buffered bytes by room and connection, and chooses which connection to evict. No I/O."""

from __future__ import annotations

from collections import Counter
from typing import Generic, TypeVar

Holder = TypeVar("Holder")


class BufferUsage(Generic[Holder]):
    """Buffered bytes per room. A room may use all free memory; at the limit it is guaranteed an equal share."""

    def __init__(self) -> None:
        self.total = 0
        self._rooms: Counter[bytes] = Counter()
        self._holders: dict[bytes, dict[Holder, int]] = {}

    def record(self, room: bytes, holder: Holder, size: int) -> None:
        """Set the bytes that one connection holds."""
        holders = self._holders.setdefault(room, {})
        change = size - holders.pop(holder, 0)
        self.total += change
        self._rooms[room] += change
        if size:
            holders[holder] = size
        elif not holders:
            del self._holders[room], self._rooms[room]

    def to_evict(self, room: bytes) -> Holder | None:
        """Return the largest connection of the largest room; None if `room` itself holds an equal share or more."""
        if self._rooms[room] * len(self._rooms) >= self.total:
            return None
        holders = self._holders[max(self._rooms, key=self._rooms.__getitem__)]
        return max(holders, key=holders.__getitem__)
