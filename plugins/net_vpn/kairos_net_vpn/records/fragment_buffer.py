"""Buffers that reassemble an encrypted message whose datagrams arrive in several receive calls. No I/O.

The buffers are pooled. Otherwise the allocator would return 60 kB to the kernel each time, and allocating them again
would take as long as filling them.

With losses, the pool gains 8 %.
"""

from __future__ import annotations

from typing import NamedTuple

from kairos_net_vpn.records.datagrams import HEADER_SIZE, Buffer, ReceiveBuffer, allocate, can_overlay
from kairos_net_vpn.records.drops import Refused, VpnDrop

MAX_GROUP = 1 << 16
"""Maximum bytes of a group's ciphertext. Bounds the receiver's memory for an incomplete group."""
MAX_MEMBERS = 64
"""Maximum datagrams in a group."""
GROUP_BUFFER_SIZE = MAX_GROUP + MAX_MEMBERS * HEADER_SIZE
MAX_SPARE_BUFFERS = 64
"""Maximum free buffers in the pool (4 MB). Raising it saves allocations when more groups are incomplete."""
OPENED_SIZE = 4 * MAX_GROUP
"""Bytes of the buffer for the plaintexts of one receive."""


class BufferPool:
    """A pool of reusable buffers for reassembling encrypted chunks.

    Each chunk uses one buffer. A released buffer stays readable until the next call of `take`.

    Plaintext that is delivered immediately is decrypted into `opened`, and is valid until the next receive call.
    """

    __slots__ = ("_spare", "opened")

    def __init__(self) -> None:
        self._spare: list[Buffer] = []
        self.opened = allocate(OPENED_SIZE)

    def take(self) -> Buffer:
        return self._spare.pop() if self._spare else Buffer(GROUP_BUFFER_SIZE)

    def give_back(self, buffer: Buffer) -> None:
        """Release a buffer to the pool. `take` reuses the newest buffer first, since it is still in the CPU cache."""
        if len(self._spare) < MAX_SPARE_BUFFERS:
            self._spare.append(buffer)


class Fragment(NamedTuple):
    """The datagrams of one encrypted chunk that arrived in a single receive call.

    `received` has their numbers in the group, ascending. `name` is the header of the group's first datagram. The group
    has `members` datagrams of `size` bytes; the last may be shorter.
    """

    name: bytes
    counter: int
    received: bytes
    members: int
    size: int


class FragmentBuffer:
    """Collects the datagrams of one encrypted chunk. Each datagram is stored, with its header, in order in `buffer`."""

    __slots__ = (
        "_arrived",
        "_tail",
        "buffer",
        "counter",
        "first_requested_at",
        "group",
        "is_hopeless",
        "is_over",
        "length",
        "members",
        "name",
        "request_id",
        "requested_at",
        "requests",
        "size",
    )

    def __init__(self, name: bytes, members: int, counter: int, group: int, buffer: Buffer) -> None:
        """Start reassembling an encrypted chunk.

        `group` is the chunk's number. `name` is the header of the chunk's first datagram.
        """
        self.name = name
        self.members = members
        self._arrived = 0
        """Bit i is set when datagram i of the group has arrived."""
        self.size = self.length = 0
        """Bytes in each member but the last, and in the whole group; 0 while unknown."""
        self._tail = b""
        """The group's last datagram, if it arrived alone: its offset is unknown until another one arrives."""
        self.buffer = buffer
        self.counter = counter
        self.group = group
        self.is_hopeless = False
        """True if no more retransmits will be requested. Delayed datagrams may still complete the group."""
        self.is_over = False
        """True if the group is complete or was abandoned."""
        self.requests = 0
        """Retransmit requests for this group. `request_id` is the number of the last one, `requested_at` its time."""
        self.request_id = 0
        self.requested_at = 0.0
        self.first_requested_at = 0.0

    def __len__(self) -> int:
        """Return how many datagrams this buffer has received."""
        return self._arrived.bit_count()

    @property
    def is_whole(self) -> bool:
        return self._arrived == (1 << self.members) - 1

    @property
    def is_front(self) -> bool:
        """True if the datagrams received so far form the start of the encrypted chunk, with no gaps."""
        return not self._arrived & self._arrived + 1

    @property
    def is_awaited(self) -> bool:
        """True if the missing datagrams of this encrypted chunk were requested again and may still arrive."""
        return self.requests > 0 and not self.is_hopeless

    def has_any(self, first: int, count: int) -> bool:
        """Return True if any of the `count` datagrams that start at number `first` has arrived."""
        return bool(self._arrived >> first & ((1 << count) - 1))

    def missing(self, *, is_passed: bool) -> list[int]:
        """Return the numbers of the datagrams that are presumed lost because a later datagram has arrived.

        `is_passed` means that a later group has arrived; then all missing datagrams are presumed lost.
        """
        end = self.members if is_passed else self._arrived.bit_length()
        lacking = ((1 << end) - 1) & ~self._arrived
        members = []
        while lacking:  # usually few bits are set; visit the lowest first
            lowest = lacking & -lacking
            members.append(lowest.bit_length() - 1)
            lacking ^= lowest
        return members

    def add_members(self, first: int, count: int, wire: memoryview, size: int) -> None:
        """Add `count` consecutive datagrams of `size` bytes. The last datagram of an encrypted chunk may be shorter.

        Raises Refused (malformed) for sizes that no group can have. Members that arrived before stay.
        """
        is_end = first + count == self.members
        if is_end and count == 1:
            self._tail = bytes(wire)
        else:
            if self.size not in (0, size) or not (is_end or len(wire) == count * size):
                raise Refused(VpnDrop.MALFORMED)
            at = first * size
            end = first * size + len(wire)
            if not can_overlay(size, self.members) or max(end, (self.members - 1) * size) > self._max_length:
                raise Refused(VpnDrop.MALFORMED)
            self.buffer.octets[at:end] = wire
            self.size = size
            if is_end:
                self.length = end
        self._arrived |= ((1 << count) - 1) << first

    def can_add(self, piece: Fragment) -> bool:
        """Return True if a received fragment can be added to this reassembly buffer.

        All datagrams of the fragment must be new, have the expected size, and have a known position.
        """
        span = (2 << piece.received[-1]) - (1 << piece.received[0])
        return not self._arrived & span and self.size in (0, piece.size) and not self._tail

    def add_fragment(self, piece: Fragment, wire: ReceiveBuffer) -> None:
        """Copy a received fragment into this reassembly buffer.

        The fragment must have passed `can_add`, and must match the cached headers.
        """
        octets = self.buffer.octets
        size = piece.size
        received = piece.received
        first = received[0]
        end = received[-1] + 1
        has = (1 << end) - (1 << first)
        at = first * size
        taken = 0
        if end - first > len(received):
            for member in sorted(_ALL[end].difference(received, _ALL[first])):
                has ^= 1 << member
                more = member * size - at
                if more:
                    octets[at : at + more] = wire.octets[taken : taken + more]
                    taken += more
                at += more + size
        octets[at : at + wire.length - taken] = wire.octets[taken : wire.length]
        if end == self.members:
            self.length = at + wire.length - taken
        self.size = size
        self._arrived |= has

    def close(self) -> None:
        """Finish reassembly: move the last datagram into place. Raises Refused (malformed) above MAX_GROUP bytes."""
        if self._tail:
            at = (self.members - 1) * self.size
            self.length = at + len(self._tail)
            if self.length > self._max_length:
                raise Refused(VpnDrop.MALFORMED)
            self.buffer.octets[at : self.length] = self._tail

    def add_datagram(self, member: int, datagram: memoryview) -> bool:
        """Add one datagram. Return False, and add nothing, if it arrived before or has a wrong size."""
        size = self.size
        length = len(datagram)
        last = self.members - 1
        at = member * size
        bit = 1 << member
        if not size or self._arrived & bit or self._tail:
            return False
        if member == last:
            if length > size or at + length > self._max_length:
                return False
            self.length = at + length
        elif length != size or member > last:
            return False
        self.buffer.octets[at : at + length] = datagram
        self._arrived |= bit
        return True

    @property
    def _max_length(self) -> int:
        return max_group_length(self.members)


_ALL = [frozenset(range(members)) for members in range(MAX_MEMBERS + 1)]
"""Index n holds the datagram numbers of a group with n datagrams."""


def max_group_length(members: int) -> int:
    """Return the maximum size in bytes, including headers, of an encrypted chunk that has `members` datagrams."""
    return MAX_GROUP + members * HEADER_SIZE
