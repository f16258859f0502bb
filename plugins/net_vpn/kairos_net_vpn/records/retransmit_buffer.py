"""Stores the most recently sent datagrams, so that they can be retransmitted when a peer requests them. No I/O.

The sender swaps the buffer that holds a sealed GSO packet for a free one, so only records of several groups are
copied. A retransmitted datagram has the same bytes and the same nonce.
"""

from __future__ import annotations

from collections.abc import Callable

from kairos_net_vpn.records.datagrams import Buffer

MAX_RECORDS = 64
"""Super-packets in the buffer: 4 MB, 10 ms at 3 Gbit/s. Raising it recovers losses on longer and faster paths."""


class _SentRecord[B: Buffer]:
    """A sent GSO packet that is kept for retransmission.

    `name` is the lookup key. `wire` holds the datagrams, of `size` bytes each, and lies inside `buffer`.
    """

    __slots__ = ("buffer", "name", "size", "wire")

    def __init__(self) -> None:
        self.buffer: B | None = None
        self.name = (0, 0)
        self.wire = memoryview(b"")
        self.size = 1


class RetransmitBuffer[B: Buffer]:
    """A ring buffer of the most recently sent GSO packets, shared by all peers. `make` allocates a buffer.

    A record is named by our index of its session and the counter of its first group.
    """

    __slots__ = ("_at", "_by_name", "_make", "_records")

    def __init__(self, make: Callable[[], B]) -> None:
        self._make = make
        self._records: list[_SentRecord[B]] = [_SentRecord() for _ in range(MAX_RECORDS)]
        self._by_name: dict[tuple[int, int], _SentRecord[B]] = {}
        self._at = 0

    def exchange(self, name: tuple[int, int], wire: memoryview, size: int, buffer: B) -> B:
        """Keep a sent GSO packet for retransmission without copying it, and return a free buffer in exchange.

        The oldest stored packet is evicted, and its buffer is reused.
        """
        record = self._forget_oldest()
        old = record.buffer
        record.name = name
        record.wire = wire
        record.size = size
        record.buffer = buffer
        self._by_name[name] = record
        return old or self._make()

    def copy(self, name: tuple[int, int], wire: memoryview, size: int) -> None:
        """Store a copy of a sent GSO packet (datagrams of `size` bytes), unless it is too large for a buffer."""
        record = self._forget_oldest()
        record.buffer = buffer = record.buffer or self._make()
        record.name = name
        record.wire = buffer.octets[: len(wire)]
        record.size = size
        if len(record.wire) == len(wire):
            record.wire[:] = wire
            self._by_name[name] = record

    def _forget_oldest(self) -> _SentRecord[B]:
        """Evict the oldest GSO packet, and return its slot so that the caller can fill it again."""
        self._at = (self._at + 1) % MAX_RECORDS
        record = self._records[self._at]
        self._by_name.pop(record.name, None)
        return record

    def find(self, session: int, number: int, group: int, member: int) -> memoryview | None:
        """Return a stored datagram for retransmission, or None if it was evicted or never existed."""
        record = self._by_name.get((session, number))
        if record is None:
            return None
        groups = record.wire[7 :: record.size].tobytes()
        first = groups.find(group)
        place = first + member
        if first < 0 or place >= len(groups) or groups[place] != group:
            return None
        return record.wire[place * record.size : (place + 1) * record.size]
