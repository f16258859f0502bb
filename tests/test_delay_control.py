"""`DelayControl` on a model of a line, whose queue holds whatever is in flight and does not fit on the path."""

from statistics import fmean, median

import pytest

from kairos_sdk.system.delay_control import LEAST_RATE, MEMORY, SHARED_TIME, DelayControl

TICK = 0.02
BUFFER = 2.0  # seconds
BOOT_INTERVAL = 3.3  # each connection is on a machine with its own monotonic clock


class Uplink:
    def __init__(self, megabits, round_trip):
        self.rate = megabits * 1e6 / 8
        self.round_trip = round_trip
        self.foreign = 0  # the bytes in flight of another upload
        self.flights = {}
        self.congestion_windows = {}
        self.now = 0.0
        self.history = []

    def connect(self):
        control = DelayControl(unix_offset=-len(self.flights) * BOOT_INTERVAL)
        self.flights[control] = self.congestion_windows[control] = 12_000

    def run(self, seconds):
        """Return our share of the rate, and the median seconds in the queue."""
        shares, queues = [], []
        for _ in range(round(seconds / TICK)):
            self.now += TICK
            ours = sum(self.flights.values())
            round_trip = max(self.round_trip, (ours + self.foreign) / self.rate)
            self.history.append(round_trip)
            seen = self.history[max(0, len(self.history) - 1 - round(round_trip / TICK))]
            for number, (control, flight) in enumerate(self.flights.items()):
                control.measure(seen, flight, self.now + number * BOOT_INTERVAL)
                if round_trip > self.round_trip + BUFFER:
                    self.congestion_windows[control] = 0.7 * flight
                elif flight > self.congestion_windows[control] / 2:
                    self.congestion_windows[control] *= 1 + TICK / round_trip / 4
                self.flights[control] = min(control.window, self.congestion_windows[control])
            shares.append(ours / round_trip / self.rate)
            queues.append(round_trip - self.round_trip)
        return fmean(shares), median(queues)


def busy_line(megabits=10, round_trip=0.04, connections=1):
    line = Uplink(megabits, round_trip)
    for _ in range(connections):
        line.connect()
        line.run(7)
    line.run(20)
    return line


@pytest.mark.parametrize("connections", [1, 4])
@pytest.mark.parametrize(("megabits", "round_trip"), [(1, 0.04), (3, 0.08), (10, 0.04), (500, 0.02), (3, 0.6)])
def test_the_line_is_full_and_its_queue_short(megabits, round_trip, connections):
    share, queue = busy_line(megabits, round_trip, connections).run(120)
    assert share > 0.93
    assert queue < 0.08 + round_trip / 4


def test_many_connections_do_not_take_their_own_queue_for_the_path():
    line = busy_line(connections=12)
    line.run(300)
    assert line.run(60)[1] < 0.1


def test_the_speed_returns_after_a_change_to_a_longer_route():
    line = busy_line()
    line.round_trip = 0.3
    assert line.run(2 * MEMORY)[0] >= LEAST_RATE / line.rate
    line.run(20)
    assert line.run(30)[0] > 0.9


def test_the_queue_shrinks_when_the_line_gets_slower():
    line = busy_line()
    line.rate /= 5
    line.run(10)
    assert line.run(30)[1] < 0.1


def test_a_line_that_another_upload_fills_is_shared_and_its_queue_ends_with_that_upload():
    line = busy_line()
    line.foreign = 1.2 * line.rate
    assert 0.25 < line.run(180)[0] < 0.6
    line.foreign = 0
    line.run(3 * MEMORY)
    share, queue = line.run(30)
    assert share > 0.9
    assert queue < 0.1


def test_a_satellite_link_has_a_short_queue_again_after_another_upload():
    line = busy_line(3, 0.6)
    line.foreign = 1.5 * line.rate
    line.run(60)
    line.foreign = 0
    line.run(SHARED_TIME)
    share, queue = line.run(60)
    assert share > 0.9
    assert queue < 0.08 + 0.6 / 4


def test_single_late_samples_set_no_limit():
    control = DelayControl()
    for number in range(1000):
        control.measure(0.5 if number % 5 else 0.001, 100_000, number / 100)
    assert control.window == float("inf")


def test_sparse_messages_behind_the_queue_of_others_set_no_limit():
    control = DelayControl()
    for second in range(30):
        control.measure(1.0 if second else 0.03, 1200, second)
        assert control.window == float("inf")
