import pytest
from kairos_discovery_relay.send_queue import SMALL, QueueDelayLimit


@pytest.mark.parametrize("rate", [125_000, 375_000, 1_000_000])
def test_an_overloaded_link_stays_busy_with_a_short_queue(rate):
    limit = QueueDelayLimit()
    queued = 0
    for number in range(5000):
        now = number * 700 / rate  # twice as much arrives as leaves
        if limit.admits(1400, queued, now):
            queued += 1400
        queued -= 700
        assert 0 < queued < 0.2 * rate


def test_a_burst_is_not_dropped():
    limit = QueueDelayLimit()
    assert all(limit.admits(1400, 1400 * number, number / 10_000) for number in range(150))


def test_probes_pass_a_queue_that_drops_large_frames():
    limit = QueueDelayLimit()
    assert not limit.admits(1400, 100_000, 1.0)
    assert limit.admits(SMALL, 100_000, 1.0)
