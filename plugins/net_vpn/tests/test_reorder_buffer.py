"""The reorder buffer: which super-packets it holds, and when it releases them."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.records.fragment_buffer import BufferPool
from kairos_net_vpn.records.reorder_buffer import MAX_HELD_FRAMES, ReorderBuffer


def test_the_reorder_buffer_is_bounded() -> None:
    order, passed = ReorderBuffer(BufferPool()), []
    for n in range(MAX_HELD_FRAMES + 5):
        order.hold(memoryview(b"%d" % n), n + 10, None)
        passed += [bytes(frame) for frame in order.release(5)]
    assert passed == [b"%d" % n for n in range(5)], "the oldest are released"
    assert len(order) == MAX_HELD_FRAMES
    assert [bytes(frame) for frame in order.release(None)] == [b"%d" % n for n in range(5, MAX_HELD_FRAMES + 5)]


@given(st.permutations(range(12)))
def test_the_reorder_buffer_releases_frames_in_counter_order(flow: list[int]) -> None:
    order, passed = ReorderBuffer(BufferPool()), []
    awaited = set(range(12))
    for number in flow:
        awaited.discard(number)
        order.hold(memoryview(bytes([number])), number, None)
        passed += [bytes(frame)[0] for frame in order.release(min(awaited, default=None))]
    assert passed == list(range(12))


def test_frames_with_the_same_counter_are_released_in_arrival_order() -> None:
    """One record may yield several frames."""
    order = ReorderBuffer(BufferPool())
    for frame in (b"2", b"1", b"3"):
        order.hold(memoryview(frame), 7, None)
    assert [bytes(frame) for frame in order.release(None)] == [b"2", b"1", b"3"]


def test_a_buffer_returns_to_the_pool_when_its_frame_is_released() -> None:
    buffers = BufferPool()
    order, (one, other) = ReorderBuffer(buffers), (buffers.take(), buffers.take())
    for number, buffer in ((1, one), (2, other)):
        order.hold(buffer.octets[:4], number, buffer)
    assert not {id(buffers.take())} & {id(one), id(other)}
    assert len(list(order.release(2))) == 1
    assert buffers.take() is one
    assert buffers.take() is not other
