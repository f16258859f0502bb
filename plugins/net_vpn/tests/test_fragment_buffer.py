"""The datagrams of a group are reassembled, whatever their order and batching."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_net_vpn.records.datagrams import HEADER_SIZE, Buffer, ReceiveBuffer
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.fragment_buffer import (
    GROUP_BUFFER_SIZE,
    MAX_GROUP,
    MAX_SPARE_BUFFERS,
    BufferPool,
    Fragment,
    FragmentBuffer,
)


@pytest.fixture
def fragments() -> Callable[[int], FragmentBuffer]:
    return lambda members: FragmentBuffer(b"", members, 7, 0, Buffer(GROUP_BUFFER_SIZE))


def whole_of(fragments: FragmentBuffer) -> bytes:
    fragments.close()
    return bytes(fragments.buffer.octets[: fragments.length])


def draw_group(data: st.DataObject) -> tuple[int, int, bytes]:
    """Draw a group: its number of datagrams, their size (except the last), and its bytes."""
    members = data.draw(st.integers(2, 64))
    size = 8 * data.draw(st.integers(2 * members, 129))
    return members, size, Random(members).randbytes((members - 1) * size + data.draw(st.integers(1, size)))


@settings(max_examples=200, deadline=None)
@given(st.data())
def test_fragments_are_reassembled_in_any_arrival_order(data: st.DataObject) -> None:
    members, size, whole = draw_group(data)
    cuts = sorted({0, members, *data.draw(st.lists(st.integers(1, members - 1), max_size=8))})
    pieces = data.draw(st.permutations(list(itertools.pairwise(cuts))))
    fragments = FragmentBuffer(b"", members, 7, 0, Buffer(GROUP_BUFFER_SIZE))
    for begin, end in pieces:
        assert not fragments.is_whole
        assert not fragments.has_any(begin, end - begin)
        wire = memoryview(whole[begin * size : end * size])
        fragments.add_members(begin, end - begin, wire, size if end - begin > 1 else len(wire))
        assert fragments.has_any(begin, end - begin)
    assert fragments.is_whole
    assert whole_of(fragments) == whole


@settings(max_examples=200, deadline=None)
@given(st.data())
def test_fragments_are_reassembled_from_receive_batches_that_have_gaps(data: st.DataObject) -> None:
    members, size, whole = draw_group(data)
    place_of = data.draw(st.lists(st.integers(0, 3), min_size=members, max_size=members))
    datagrams = [whole[at : at + size] for at in range(0, len(whole), size)]
    fragments, came = FragmentBuffer(b"", members, 7, 0, Buffer(GROUP_BUFFER_SIZE)), set[int]()
    for place in data.draw(st.permutations(sorted(set(place_of)))):
        these = [member for member in range(members) if place_of[member] == place]
        piece = Fragment(b"", 7, bytes(these), members, size)
        assert not fragments.is_whole
        if fragments.can_add(piece):
            fragments.add_fragment(piece, ReceiveBuffer.copy(b"".join(datagrams[member] for member in these), size))
        else:
            assert came & set(range(these[0], these[-1])) or members - 1 in came, "between these, or the last alone"
            for member in these:
                fragments.add_members(member, 1, memoryview(datagrams[member]), len(datagrams[member]))
        came.update(these)
        assert fragments.missing(is_passed=True) == sorted(set(range(members)) - came)
        assert len(fragments) == len(came)
        assert fragments.is_front == (came == set(range(len(came))))
    assert fragments.is_whole
    assert whole_of(fragments) == whole


def test_a_fragment_buffer_lists_its_missing_datagrams(fragments: Callable[[int], FragmentBuffer]) -> None:
    some = fragments(6)
    some.add_members(1, 2, memoryview(bytes(208)), 104)
    some.add_members(4, 1, memoryview(bytes(104)), 104)
    assert some.missing(is_passed=False) == [0, 3]
    assert some.missing(is_passed=True) == [0, 3, 5]
    assert len(some) == 3


@pytest.mark.parametrize(
    ("first", "count", "length", "size"),
    [
        (1, 1, 96, 96),  # of another size than the member before
        (1, 2, 207, 104),  # shorter than its members
        (2, 2, 312, 104),  # longer
        (1, 3, 90000, 30000),  # more than any group has
    ],
)
def test_a_fragment_of_the_wrong_size_is_rejected_without_changing_the_buffer(
    fragments: Callable[[int], FragmentBuffer], first: int, count: int, length: int, size: int
) -> None:
    some = fragments(5)
    some.add_members(0, 1, memoryview(b"x" * 104), 104)
    with pytest.raises(Refused) as refused:
        some.add_members(first, count, memoryview(bytes(length)), size)
    assert refused.value.drop == VpnDrop.MALFORMED
    some.add_members(1, 4, memoryview(b"y" * 333), 104)
    assert whole_of(some) == b"x" * 104 + b"y" * 333


@pytest.mark.parametrize("size", [HEADER_SIZE * 5 - 8, 100, 101, 30000])
def test_datagram_sizes_that_cannot_hold_the_headers_are_rejected(
    fragments: Callable[[int], FragmentBuffer], size: int
) -> None:
    some = fragments(5)
    with pytest.raises(Refused) as refused:
        some.add_members(0, 1, memoryview(bytes(size)), size)
    assert refused.value.drop == VpnDrop.MALFORMED
    assert not some


def test_an_oversized_last_fragment_is_rejected(fragments: Callable[[int], FragmentBuffer]) -> None:
    some = fragments(2)
    some.add_members(1, 1, memoryview(bytes(MAX_GROUP - 40000 + 2 * HEADER_SIZE + 1)), 40000)
    some.add_members(0, 1, memoryview(bytes(40000)), 40000)
    with pytest.raises(Refused):
        some.close()


def test_the_buffer_pool_reuses_buffers_and_is_bounded() -> None:
    buffers = BufferPool()
    taken = [buffers.take() for _ in range(2 * MAX_SPARE_BUFFERS)]
    for buffer in taken:
        buffers.give_back(buffer)
    again = [buffers.take() for _ in range(2 * MAX_SPARE_BUFFERS)]
    assert sum(any(buffer is other for other in taken) for buffer in again) == MAX_SPARE_BUFFERS
