"""Reassembles received datagrams into encrypted chunks (called groups). Each chunk is decrypted in one call. No I/O.

A *group run* is opened together. It has either one group of any kind, or consecutive groups of one GSO packet whose
datagrams arrived in order. An incomplete group waits for its missing datagrams; `retransmit_requests.py` requests them.

The datagrams after a lost one take the fast path too, which gains 13 % with losses.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from kairos_net_vpn.records.datagrams import HEADER_SIZE, Buffer, ReceiveBuffer, can_overlay, overlay, restore_covered
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.fragment_buffer import MAX_MEMBERS, BufferPool, Fragment, FragmentBuffer
from kairos_net_vpn.records.headers import (
    CHACHA,
    CONTROL,
    HEADER,
    KIND,
    LAST,
    MAX_COUNTER,
    PACKETS,
    SUPER,
    build_headers,
)
from kairos_net_vpn.records.timers import NEVER

MAX_WAITING = 32
"""Maximum incomplete groups in a session. Raising it tolerates more reordering, and recovers losses on longer paths.
Each costs 64 KiB, which an attacker on the path can make us allocate with forged datagrams."""
MAX_REQUESTED = 1024
"""How many groups with retransmit requests are remembered. A duplicate of their datagrams then counts as `unneeded`
instead of `replayed`."""


class Span(NamedTuple):
    """A range of received datagrams: indexes `first` to `end` (exclusive). `tail` is the last datagram's size."""

    first: int
    end: int
    tail: int


class Header(NamedTuple):
    """The fields of a datagram header. The 48-bit counter is split into `low` (16 bits) and `high` (32 bits)."""

    session: int
    kind: int
    members: int
    member: int
    group: int
    stride: int
    low: int
    high: int


class GroupRun(NamedTuple):
    """A series of complete encrypted chunks that are decrypted together.

    `datagrams` is the total number of datagrams in the chunks.

    They lie from byte `start` to `end` in `buffer`. Group i begins `i * step` bytes behind group 0; the last group may
    be shorter. Its nonce is the 12 bytes of `headers` from `nonce + i * nonce_step` on, its counter is `counter + i`.
    `head` is the header of group 0.
    """

    head: Header
    counter: int
    groups: int
    datagrams: int
    is_last: bool
    buffer: Buffer
    size: int
    start: int
    end: int
    step: int
    headers: bytearray
    nonce: int
    nonce_step: int

    def sealed(self, group: int) -> memoryview:
        """Return the ciphertext of one encrypted chunk, after restoring the bytes that datagram headers overwrote."""
        start = self.start + group * self.step
        end = min(start + self.step, self.end)
        members = -(-(end - start) // self.size)
        if members > 1:
            restore_covered(self.buffer.words, overlay(start, self.size, members))
        return self.buffer.octets[start + HEADER_SIZE * members : end]

    @property
    def ciphertext_size(self) -> int:
        """The ciphertext size in bytes of each encrypted chunk except the last."""
        return self.step - HEADER_SIZE * (self.step // self.size)

    @property
    def last_ciphertext_size(self) -> int:
        """The ciphertext size in bytes of the last encrypted chunk."""
        size = self.end - self.start - (self.groups - 1) * self.step
        return size - HEADER_SIZE * -(-size // self.size)


class Reassembler:
    """Reassembles a session's datagrams into encrypted chunks, and stores the chunks that are still incomplete.

    `is_fresh` returns True for a counter that is not a replay. Incomplete groups use buffers from the pool `buffers`.
    """

    __slots__ = ("_buffers", "_drops", "_is_fresh", "_requested", "due", "recovered", "undecided", "waiting")

    def __init__(self, drops: Counter[VpnDrop], is_fresh: Callable[[int], bool], buffers: BufferPool) -> None:
        self._drops = drops
        self._is_fresh = is_fresh
        self._buffers = buffers
        self._requested: dict[int, None] = {}
        """Counters of the last MAX_REQUESTED groups with retransmit requests."""
        self.recovered: list[FragmentBuffer] = []
        """Groups that retransmits completed. `RetransmitRequests` reads and clears this list."""
        self.waiting: dict[bytes, FragmentBuffer] = {}
        """Incomplete groups by the header of their first datagram, the oldest first."""
        self.undecided: list[FragmentBuffer] = []
        """Incomplete super-packet groups that may need a retransmit request. `RetransmitRequests` removes them from
        this list."""
        self.due = NEVER
        """When to call `RetransmitRequests.choose`. A new group in `recovered` or `undecided` sets it to 0, which means
        immediately; otherwise `choose` sets it."""

    def __len__(self) -> int:
        return len(self.waiting)

    def give_up(self, name: bytes) -> None:
        """Drop an encrypted chunk that still lacks datagrams, and count the drop as `incomplete`."""
        self._forget(name)
        self._drops[VpnDrop.INCOMPLETE] += 1

    def _forget(self, name: bytes) -> None:
        fragments = self.waiting.pop(name)
        fragments.is_over = True
        self._buffers.give_back(fragments.buffer)

    def note_request(self, counter: int) -> None:
        """Remember a retransmit request for an encrypted chunk. The answer may arrive after the chunk was given up."""
        self._requested[counter] = None
        if len(self._requested) > MAX_REQUESTED:
            del self._requested[next(iter(self._requested))]

    def drop_for_duplicate(self, counter: int) -> VpnDrop:
        """Return the drop reason for a counter that was already received."""
        return VpnDrop.UNNEEDED if counter in self._requested else VpnDrop.REPLAYED

    def count_before(self, counter: int) -> int:
        """Return how many incomplete encrypted chunks have a counter less than or equal to `counter`."""
        return sum(fragments.counter <= counter for fragments in self.waiting.values())

    def next_run(self, wire: ReceiveBuffer, at: int, span: Span) -> tuple[GroupRun | None, int]:
        """Return the complete encrypted chunks that begin at datagram `at`, and the number of datagrams consumed.

        The run is None while its group is incomplete: then the datagrams are stored. Raises Refused (malformed).
        """
        place = HEADER_SIZE * at
        head = Header._make(HEADER.unpack_from(wire.headers, place))
        members = head.members
        if not 0 < members <= MAX_MEMBERS or head.member >= members:
            raise Refused(VpnDrop.MALFORMED)
        if head.member == 0:
            if head.kind & KIND == SUPER:
                count = _count_in_order(wire, at, head, span.end)
            else:
                count = members if _is_whole(wire, at, members, span.end) else 0
            if count and not can_overlay(wire.size, min(count, members)):
                raise Refused(VpnDrop.MALFORMED)
            if count:
                return _run(wire, at, count, (head, span)), count
        return self._store_members(wire, at, head, span)

    def add_fragment(self, piece: Fragment, wire: ReceiveBuffer) -> FragmentBuffer | None:
        """Store a received fragment of a single-chunk GSO packet, and return the packet's reassembly buffer.

        If the group is complete now (`is_over`), the caller must give its buffer back to the pool. Returns None, and
        stores nothing, for a replayed counter or a datagram that arrived before.
        """
        name = piece.name
        counter = piece.counter
        fragments = self.waiting.get(name)
        if fragments is None:
            if counter >= MAX_COUNTER or not self._is_fresh(counter):
                return None
            fragments = self._begin_group(name, piece.members, counter)
        elif not fragments.can_add(piece):
            return None
        fragments.add_fragment(piece, wire)
        if fragments.is_whole:
            self._complete(fragments)
        return fragments

    def add_datagram(self, datagram: memoryview) -> FragmentBuffer | None:
        """Add one datagram to the reassembly buffer of a single-chunk GSO packet.

        Returns the fragment buffer, or None, as `add_fragment` does.
        """
        header = datagram[:HEADER_SIZE].tobytes()
        fragments = self.waiting.get(header[:6] + b"\0" + header[7:])
        if (
            fragments is None
            or header[4] not in _LAST_SUPER
            or header[7]
            or not fragments.add_datagram(header[6], datagram)
        ):
            return None
        if fragments.is_whole:
            self._complete(fragments)
        return fragments

    def _complete(self, fragments: FragmentBuffer) -> None:
        """Stop tracking an encrypted chunk whose datagrams have all arrived. The caller then owns its buffer."""
        del self.waiting[fragments.name]
        fragments.is_over = True
        if fragments.requests:
            self._note_recovered(fragments)

    def _store_members(self, wire: ReceiveBuffer, at: int, head: Header, span: Span) -> tuple[GroupRun | None, int]:
        """Store the datagrams of an incomplete encrypted chunk. Return a GroupRun when the chunk is complete.

        Consecutive datagrams are stored together: a receive often ends in the middle of a group.
        """
        counter = _counter(head)
        if counter >= MAX_COUNTER or not self._is_fresh(counter):
            raise Refused(self.drop_for_duplicate(counter))
        header = wire.headers[HEADER_SIZE * at : HEADER_SIZE * (at + 1)]
        header[6] = 0
        name = bytes(header)
        fragments = self.waiting.get(name)
        if fragments is None:
            fragments = self._begin_group(name, head.members, counter, head.group, is_super=head.kind & KIND == SUPER)
        count = _count_members(wire, at, head, span.end)
        if count > 1 and fragments.has_any(head.member, count):
            count = 1  # some are duplicates, so add them one by one
        if not fragments.has_any(head.member, count):
            start = at * wire.size
            size = _size_of(wire, at, at + count, span)
            try:
                fragments.add_members(
                    head.member, count, wire.octets[start : start + size], wire.size if count > 1 else size
                )
            finally:
                if not fragments:  # its first datagrams were malformed
                    self._forget(name)
        if not fragments.is_whole:
            return None, count
        self._forget(name)
        fragments.close()
        if fragments.requests:
            self._note_recovered(fragments)
        is_last = bool(head.kind & LAST)
        length = fragments.length
        size = fragments.size
        step = head.members * size
        run = GroupRun(head, counter, 1, head.members, is_last, fragments.buffer, size, 0, length, step, header, 4, 0)
        return run, count

    def _note_recovered(self, fragments: FragmentBuffer) -> None:
        self.recovered.append(fragments)
        self.due = 0.0

    def _begin_group(
        self, name: bytes, members: int, counter: int, group: int = 0, *, is_super: bool = True
    ) -> FragmentBuffer:
        if len(self.waiting) >= MAX_WAITING:
            self.give_up(next(iter(self.waiting)))
        fragments = FragmentBuffer(name, members, counter, group, self._buffers.take())
        self.waiting[name] = fragments
        if is_super:
            if len(self.undecided) >= MAX_WAITING:  # this session sends no requests, so nothing else empties the list
                self.undecided = [other for other in self.undecided if not other.is_over]
            self.undecided.append(fragments)
            self.due = 0.0
        return fragments


SINGLE_PACKETS = frozenset(
    bytes((kind, 1, 0)) for kind in (PACKETS, PACKETS | LAST, PACKETS | CHACHA, PACKETS | LAST | CHACHA)
)
"""The header fields `kind`, `members` and `member` of a PACKETS group in a single datagram."""
SINGLE_CONTROL = frozenset(
    bytes((kind, 1, 0)) for kind in (CONTROL, CONTROL | LAST, CONTROL | CHACHA, CONTROL | LAST | CHACHA)
)
"""The header fields `kind`, `members` and `member` of a CONTROL group in a single datagram."""
_LAST_SUPER = frozenset({SUPER | LAST, SUPER | LAST | CHACHA})
"""The header field `kind` of the last group of a super-packet."""


def count_single(wire: ReceiveBuffer, at: int, end: int) -> int:
    """Count the consecutive datagrams that contain only whole, unsplit packets.

    Counting starts at index `at`, and includes only datagrams that were sent in the same batch.
    """
    start = at * wire.size
    if wire.octets[start + 4 : start + 7].tobytes() not in SINGLE_PACKETS:
        return 0
    if end - at == 1:
        return 1
    found = wire.headers[HEADER_SIZE * at : HEADER_SIZE * end]
    expected = build_headers(found[:HEADER_SIZE], 1, end - at, is_last=False)
    return end - at if found == expected else _first_difference(found, expected) // HEADER_SIZE


def end_of_session(wire: ReceiveBuffer, first: int, count: int) -> int:
    """Return the index of the next datagram that belongs to a different session than datagram `first`.

    Returns `count` if all remaining datagrams belong to the same session.
    """
    if count - first == 1:
        return count
    headers = wire.headers
    place = HEADER_SIZE * first
    rest = count - first
    index = headers[place : place + 4]
    # Compare one byte column at a time. All datagrams have the same index, except during a change of session.
    if (
        headers[place : HEADER_SIZE * count : HEADER_SIZE] == index[:1] * rest
        and headers[place + 1 : HEADER_SIZE * count : HEADER_SIZE] == index[1:2] * rest
        and headers[place + 2 : HEADER_SIZE * count : HEADER_SIZE] == index[2:3] * rest
        and headers[place + 3 : HEADER_SIZE * count : HEADER_SIZE] == index[3:] * rest
    ):
        return count
    end = first + 1
    while end < count and headers[HEADER_SIZE * end : HEADER_SIZE * end + 4] == index:
        end += 1
    return end


def _counter(head: Header) -> int:
    return (head.low | head.high << 32) + head.group


def _size_of(wire: ReceiveBuffer, first: int, end: int, span: Span) -> int:
    """Return the total size in bytes of the datagrams from `first` to `end` (exclusive)."""
    size = (end - first) * wire.size
    return size + span.tail - wire.size if end == span.end else size


def _count_members(wire: ReceiveBuffer, at: int, head: Header, end: int) -> int:
    """Count the consecutive datagrams, from index `at`, that belong to the same encrypted chunk."""
    most = min(head.members - head.member, end - at)
    place = HEADER_SIZE * at
    expected = wire.headers[place : place + HEADER_SIZE] * most
    expected[6::HEADER_SIZE] = bytes(range(head.member, head.member + most))
    found = wire.headers[place : place + HEADER_SIZE * most]
    return most if found == expected else _first_difference(found, expected) // HEADER_SIZE


def _count_in_order(wire: ReceiveBuffer, at: int, head: Header, end: int) -> int:
    """Count the consecutive datagrams that form complete encrypted chunks of one message.

    Counting starts at index `at`. The datagrams must have arrived in order.

    Usually these are all datagrams with the record's number, which one comparison shows. Else the groups before the
    first unexpected header count.
    """
    members = head.members
    place = HEADER_SIZE * at
    numbers = wire.headers[place + 10 : HEADER_SIZE * end : HEADER_SIZE]
    count = len(numbers) - len(numbers.lstrip(numbers[:1]))
    is_last = bool(wire.headers[HEADER_SIZE * (at + count - 1) + 4] & LAST)
    if not is_last:
        count -= count % members
    if not count:
        return 0
    found = wire.headers[place : place + HEADER_SIZE * count]
    expected = build_headers(found[:HEADER_SIZE], members, count, is_last=is_last)
    if found != expected:
        count = _first_difference(found, expected) // HEADER_SIZE
        count -= count % members
    return count


def _first_difference(one: bytes | bytearray, other: bytes | bytearray) -> int:
    """Return the offset of the first differing byte in two unequal strings of the same length."""
    difference = int.from_bytes(one, "little") ^ int.from_bytes(other, "little")
    return ((difference & -difference).bit_length() - 1) // 8


def _is_whole(wire: ReceiveBuffer, at: int, members: int, end: int) -> bool:
    """Return True if the datagrams from index `at` form one complete encrypted chunk, in the right order."""
    if members > end - at:
        return False
    place = HEADER_SIZE * at
    if members == 1:
        return True
    first = wire.headers[place : place + HEADER_SIZE]
    return build_headers(first, members, members, is_last=False) == wire.headers[place : place + HEADER_SIZE * members]


def _run(wire: ReceiveBuffer, at: int, count: int, head_and_span: tuple[Header, Span]) -> GroupRun:
    head, span = head_and_span
    start = at * wire.size
    headers = wire.headers
    end = start + _size_of(wire, at, at + count, span)
    is_last = bool(headers[HEADER_SIZE * (at + count - 1) + 4] & LAST)
    members = head.members
    nonce = HEADER_SIZE * at + 4
    groups = -(-count // members)
    step = members * wire.size
    where = (wire, wire.size, start, end, step)
    return GroupRun(head, _counter(head), groups, count, is_last, *where, headers, nonce, HEADER_SIZE * members)
