import random
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_transport_tls.handshake import DEAD_AFTER
from kairos_transport_tls.reliable_udp import connection
from kairos_transport_tls.reliable_udp.receiver import INITIAL_RECEIVE_WINDOW, MAX_RECEIVE_WINDOW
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
    """Send random bytes from one end of the connection to the other. Return the seconds that the transfer took."""
    data, began = random.Random(size).randbytes(size), path.now
    path.ends[0].write(data)
    assert path.run(lambda: len(path.received[1]) >= size, seconds)
    assert path.received[1] == data
    return path.now - began


@given(paths, st.lists(st.integers(0, 5000), max_size=20), st.lists(st.integers(0, 5000), max_size=20))
def test_all_bytes_arrive_in_order_in_both_directions(faults, forth, back):
    path = VirtualPath(faults)
    written = bytearray(), bytearray()
    for number in range(max(len(forth), len(back))):
        for side, sizes in enumerate((forth, back)):
            for size in sizes[number : number + 1]:
                data = path.random.randbytes(size)
                path.ends[side].write(data)
                written[side].extend(data)
        path.run(lambda: False, path.random.random())
    assert path.run(lambda: path.received == (written[1], written[0]), 200)
    for each in path.ends:
        each.close(path.now)
    assert path.run(lambda: all(each.is_over for each in path.ends), connection.LINGER)


@given(paths, st.floats(0, 5))
def test_both_ends_time_out_when_the_path_fails(faults, seconds):
    path = VirtualPath(faults)
    path.ends[0].write(bytes(100_000))
    path.run(lambda: False, seconds)
    faults.loss, faults.duplicates = 1.0, 0.0
    assert path.run(lambda: all(each.is_over for each in path.ends), DEAD_AFTER + 1)


def test_a_connection_times_out_if_the_path_works_in_only_one_direction():
    path = VirtualPath(Faults())
    path.run(lambda: False, 1)
    path._carry = lambda side, datagram: side == 1 and VirtualPath._carry(path, side, datagram)
    path.ends[0].write(b"x")
    assert path.run(lambda: all(each.is_over for each in path.ends), 2 * DEAD_AFTER + 1)


def test_an_idle_connection_stays_open_with_few_keepalives():
    path = VirtualPath(Faults())
    path.run(lambda: False, 3600)
    assert not any(each.is_over for each in path.ends)
    assert sum(path.sent) < 3600 / 10 * 4


@pytest.mark.parametrize("seed", range(3))
def test_an_idle_connection_lasts_an_hour_on_a_lossy_path(seed):
    path = VirtualPath(Faults(loss=0.2, seed=seed))
    assert not path.run(lambda: any(each.is_over for each in path.ends), 3600)


def test_a_lossless_path_reaches_full_speed_without_retransmissions():
    path = VirtualPath(Faults(delay=0.05))
    size = 2_000_000
    assert transfer(path, size) < 1.2  # ten round trips: the window doubles in each
    assert path.sent[0] <= size / SEGMENT_SIZE + 2
    assert not path.dropped


def test_a_slow_link_is_well_utilized_with_few_retransmissions():
    path = VirtualPath(Faults(delay=0.05, rate=1000))  # ten megabits a second, and a queue of a round trip
    size = 5_000_000
    ideal = size / SEGMENT_SIZE / 1000
    assert transfer(path, size) < 1.4 * ideal
    assert path.sent[0] < 1.1 * size / SEGMENT_SIZE


def test_a_transfer_leaves_the_large_buffer_of_a_modem_nearly_empty():
    path = VirtualPath(Faults(delay=0.02, rate=300, queue=2.0))
    path.ends[0].write(bytes(10_000_000))
    path.run(lambda: False, 3)
    assert not path.run(lambda: path._free_at[1] > path.now + 0.12, 22)
    assert len(path.received[1]) > 0.93 * 25 * 300 * SEGMENT_SIZE


def test_a_transfer_regains_its_speed_on_a_longer_route():
    path = VirtualPath(Faults(delay=0.02, rate=200, queue=2.0))
    path.ends[0].write(bytes(15_000_000))
    path.run(lambda: False, 5)
    path.faults.delay = 0.15
    path.run(lambda: False, 30)
    before = len(path.received[1])
    path.run(lambda: False, 10)
    assert len(path.received[1]) - before > 0.85 * 10 * 200 * SEGMENT_SIZE


def test_one_percent_random_loss_is_not_treated_as_congestion():
    path = VirtualPath(Faults(delay=0.05, loss=0.01))
    assert transfer(path, 1_000_000) < 2


def test_a_link_that_drops_excess_traffic_causes_few_retransmissions():
    path = VirtualPath(Faults(delay=0.05, rate=1000, queue=0.005))  # a policer drops excess packets without delay
    size = 5_000_000
    transfer(path, size)
    assert path.sent[0] < 1.1 * size / SEGMENT_SIZE


def test_reordering_causes_few_needless_retransmissions():
    path = VirtualPath(Faults(delay=0.05, jitter=0.02))
    assert transfer(path, 2_000_000) < 3
    assert path.sent[0] < 1.05 * 2_000_000 / SEGMENT_SIZE


def test_a_lost_final_segment_is_retransmitted_quickly():
    path = VirtualPath(Faults(delay=0.05))
    transfer(path, 10_000)
    path.faults.loss = 1.0
    path.ends[0].write(b"last")
    path.run(lambda: False, 0.01)
    path.faults.loss = 0.0
    assert path.run(lambda: path.received[1].endswith(b"last"), 0.5)


def test_a_transfer_resumes_after_an_outage():
    path = VirtualPath(Faults(delay=0.05))
    path.ends[0].write(bytes(500_000))
    path.run(lambda: False, 0.3)
    path.faults.loss = 1.0
    path.run(lambda: False, 12)
    path.faults.loss = 0.0
    assert path.run(lambda: len(path.received[1]) == 500_000, 5)


def test_a_receiver_that_does_not_read_buffers_no_more_than_its_receive_window():
    path = VirtualPath(Faults(delay=0.01))
    path.reads[1] = False
    size = 5_000_000
    path.ends[0].write(bytes(size))
    path.run(lambda: False, 25)
    assert size - path.ends[0].unsent <= MAX_RECEIVE_WINDOW * SEGMENT_SIZE
    assert not path.ends[0].is_over
    path.reads[1] = True
    assert path.run(lambda: len(path.received[1]) == size, 10)


def test_a_transfer_recovers_from_a_lost_window_update():
    path = VirtualPath(Faults(delay=0.01))
    path.reads[1] = False
    size = 3_000_000
    path.ends[0].write(bytes(size))
    path.run(lambda: False, 5)
    path.reads[1], path.faults.loss = True, 1.0
    path._serve(1)
    path.faults.loss = 0.0
    assert path.run(lambda: len(path.received[1]) == size, 10)


def test_data_beyond_the_initial_receive_window_is_rejected():
    path = VirtualPath(Faults())
    with pytest.raises(ProtocolError, match="beyond_window"):
        path.ends[1].receive(Type.DATA, Segment(1, INITIAL_RECEIVE_WINDOW, b"x").encode(), path.now)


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
def test_an_invalid_datagram_is_dropped_without_breaking_the_connection(kind, body, drop):
    path = VirtualPath(Faults())
    with pytest.raises(ProtocolError) as raised:
        path.ends[0].receive(kind, body, path.now)
    assert raised.value.drop == drop
    transfer(path, 1000)


@given(st.sampled_from([Type.DATA, Type.ACK, Type.PING]), st.binary(max_size=1182))
def test_a_random_datagram_body_can_only_raise_protocol_error(kind, body):
    path = VirtualPath(Faults())
    path.ends[0].write(bytes(50_000))
    path.run(lambda: False, 0.12)
    with suppress(ProtocolError):
        path.ends[0].receive(kind, body, path.now)
    path.run(lambda: False, 1)
