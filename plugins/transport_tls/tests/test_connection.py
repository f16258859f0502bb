import random
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_transport_tls.handshake import DEAD_AFTER
from kairos_transport_tls.reliable_udp import connection as pipe_module
from kairos_transport_tls.reliable_udp.receiver import FIRST_ROOM, MAX_ROOM
from kairos_transport_tls.reliable_udp.wire import SEGMENT_SIZE, Acknowledgement, Segment, Type

from kairos_core import ProtocolError

sys.path.insert(0, str(Path(__file__).parent))
from virtual_path import Faults, VirtualPath

paths = st.builds(
    Faults,
    loss=st.floats(0, 0.3),
    duplicates=st.floats(0, 0.3),
    delay=st.floats(0.0001, 0.5),
    jitter=st.floats(0, 0.3),
    seed=st.integers(0, 1 << 32),
)


def transfer(path, size, seconds=60.0):
    """Send random bytes from the first side to the second; return how long that took."""
    data, began = random.Random(size).randbytes(size), path.now
    path.pipes[0].write(data)
    assert path.run(lambda: len(path.received[1]) >= size, seconds)
    assert path.received[1] == data
    return path.now - began


@given(paths, st.lists(st.integers(0, 5000), max_size=20), st.lists(st.integers(0, 5000), max_size=20))
def test_all_bytes_arrive_in_order_in_both_directions_and_then_both_ends_know_of_the_end(faults, forth, back):
    path = VirtualPath(faults)
    written = bytearray(), bytearray()
    for number in range(max(len(forth), len(back))):
        for side, sizes in enumerate((forth, back)):
            for size in sizes[number : number + 1]:
                data = path.random.randbytes(size)
                path.pipes[side].write(data)
                written[side].extend(data)
        path.run(lambda: False, path.random.random())
    assert path.run(lambda: path.received == (written[1], written[0]), 200)
    for each in path.pipes:
        each.close(path.now)
    assert path.run(lambda: all(each.is_over for each in path.pipes), pipe_module.LINGER)


@given(paths, st.floats(0, 5))
def test_a_pipe_whose_path_has_gone_ends_within_a_bound_on_both_sides(faults, seconds):
    path = VirtualPath(faults)
    path.pipes[0].write(bytes(100_000))
    path.run(lambda: False, seconds)
    faults.loss, faults.duplicates = 1.0, 0.0
    assert path.run(lambda: all(each.is_over for each in path.pipes), DEAD_AFTER + 1)


def test_a_path_that_carries_one_way_only_ends_too():
    path = VirtualPath(Faults())
    path.run(lambda: False, 1)
    path._carry = lambda side, datagram: side == 1 and VirtualPath._carry(path, side, datagram)
    path.pipes[0].write(b"x")
    assert path.run(lambda: all(each.is_over for each in path.pipes), 2 * DEAD_AFTER + 1)


def test_an_idle_pipe_lives_on_and_sends_little():
    path = VirtualPath(Faults())
    path.run(lambda: False, 3600)
    assert not any(each.is_over for each in path.pipes)
    assert sum(path.sent) < 3600 / 10 * 4


def test_a_clean_path_is_filled_and_nothing_is_sent_twice():
    path = VirtualPath(Faults(delay=0.05))
    size = 2_000_000
    assert transfer(path, size) < 1.2  # ten round trips: the window doubles in each
    assert path.sent[0] <= size / SEGMENT_SIZE + 2
    assert not path.dropped


def test_a_narrow_path_is_used_well_and_not_flooded():
    path = VirtualPath(Faults(delay=0.05, rate=1000))  # ten megabits a second, and a queue of a round trip
    size = 5_000_000
    ideal = size / SEGMENT_SIZE / 1000
    assert transfer(path, size) < 1.4 * ideal
    assert path.sent[0] < 1.1 * size / SEGMENT_SIZE


def test_one_datagram_lost_in_a_hundred_is_not_taken_for_congestion():
    path = VirtualPath(Faults(delay=0.05, loss=0.01))
    assert transfer(path, 1_000_000) < 2


def test_a_narrow_path_without_a_queue_is_not_flooded():
    path = VirtualPath(Faults(delay=0.05, rate=1000, queue=0.005))  # a policer: too much is lost and nothing is late
    size = 5_000_000
    transfer(path, size)
    assert path.sent[0] < 1.1 * size / SEGMENT_SIZE


def test_datagrams_that_overtake_each_other_are_not_taken_for_lost_for_long():
    path = VirtualPath(Faults(delay=0.05, jitter=0.02))
    assert transfer(path, 2_000_000) < 3
    assert path.sent[0] < 1.05 * 2_000_000 / SEGMENT_SIZE


def test_a_lost_last_segment_is_sent_again_soon():
    path = VirtualPath(Faults(delay=0.05))
    transfer(path, 10_000)
    path.faults.loss = 1.0
    path.pipes[0].write(b"last")
    path.run(lambda: False, 0.01)
    path.faults.loss = 0.0
    assert path.run(lambda: path.received[1].endswith(b"last"), 0.5)


def test_a_path_that_comes_back_is_used_again():
    path = VirtualPath(Faults(delay=0.05))
    path.pipes[0].write(bytes(500_000))
    path.run(lambda: False, 0.3)
    path.faults.loss = 1.0
    path.run(lambda: False, 12)
    path.faults.loss = 0.0
    assert path.run(lambda: len(path.received[1]) == 500_000, 5)


def test_who_does_not_read_holds_a_bounded_part_and_gets_the_rest_later():
    path = VirtualPath(Faults(delay=0.01))
    path.reads[1] = False
    size = 5_000_000
    path.pipes[0].write(bytes(size))
    path.run(lambda: False, 25)
    assert size - path.pipes[0].unsent <= MAX_ROOM * SEGMENT_SIZE
    assert not path.pipes[0].is_over
    path.reads[1] = True
    assert path.run(lambda: len(path.received[1]) == size, 10)


def test_word_of_room_may_be_lost():
    path = VirtualPath(Faults(delay=0.01))
    path.reads[1] = False
    size = 3_000_000
    path.pipes[0].write(bytes(size))
    path.run(lambda: False, 5)
    path.reads[1], path.faults.loss = True, 1.0
    path._serve(1)
    path.faults.loss = 0.0
    assert path.run(lambda: len(path.received[1]) == size, 10)


def test_a_new_peer_has_room_for_little():
    path = VirtualPath(Faults())
    with pytest.raises(ProtocolError, match="beyond_window"):
        path.pipes[1].receive(Type.DATA, Segment(1, FIRST_ROOM, b"x").encode(), path.now)


@pytest.mark.parametrize(
    ("kind", "body", "drop"),
    [
        (Type.DATA, b"short", "truncated"),
        (Type.ACK, b"short", "truncated"),
        (Type.PING, b"", "truncated"),
        (Type.ACK, Acknowledgement(0, 1, 9, 0).encode(), "malformed"),
        (Type.ACK, Acknowledgement(1, 0, 9, 0).encode(), "malformed"),
    ],
)
def test_what_is_wrong_is_named_and_does_nothing(kind, body, drop):
    path = VirtualPath(Faults())
    with pytest.raises(ProtocolError) as raised:
        path.pipes[0].receive(kind, body, path.now)
    assert raised.value.drop == drop
    transfer(path, 1000)


@given(st.sampled_from([Type.DATA, Type.ACK, Type.PING]), st.binary(max_size=1182))
def test_no_body_does_harm_beyond_its_own_pipe(kind, body):
    path = VirtualPath(Faults())
    path.pipes[0].write(bytes(50_000))
    path.run(lambda: False, 0.12)
    with suppress(ProtocolError):
        path.pipes[0].receive(kind, body, path.now)
    path.run(lambda: False, 1)
