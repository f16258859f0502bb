"""Counts the relay's buffered bytes per network (room) and connection, and picks the connection to evict. No I/O."""

from __future__ import annotations

from collections import Counter


class BufferUsage[Holder]:
    """Counts the bytes that the relay buffers per network. When memory is full, each network gets an equal share."""

    def __init__(self) -> None:
        self.total = 0
        self._rooms: Counter[bytes] = Counter()
        self._holders: dict[bytes, dict[Holder, int]] = {}

    def record(self, room: bytes, holder: Holder, size: int) -> None:
        """Record how many bytes are buffered for one connection."""
        holders = self._holders.setdefault(room, {})
        change = size - holders.pop(holder, 0)
        self.total += change
        self._rooms[room] += change
        if size:
            holders[holder] = size
        elif not holders:
            del self._holders[room], self._rooms[room]

    def to_evict(self, room: bytes) -> Holder | None:
        """Choose the connection to close so that the network `room` can buffer more data.

        This is the connection with the most buffered bytes in the network that buffers most. Returns None if `room`
        already uses its equal share of the memory.
        """
        if self._rooms[room] * len(self._rooms) >= self.total:
            return None
        holders = self._holders[max(self._rooms, key=self._rooms.__getitem__)]
        return max(holders, key=holders.__getitem__)
