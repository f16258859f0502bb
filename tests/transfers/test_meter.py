"""The text for a running transfer."""

import time

import pytest

from kairos_sdk.transfers.meter import TransferMeter

MB = 1_000_000


@pytest.fixture
def describe():
    meter = TransferMeter()

    def at(now, done, total=200, **options):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "monotonic", lambda: now)
            return meter.describe(done * MB, total * MB, **options)

    return at


def test_the_rate_leaves_out_what_an_earlier_run_has_sent(describe):
    assert describe(0, 50) == "50.0 MB of 200.0 MB"
    assert describe(1, 51) == "50.0 MB of 200.0 MB"
    assert describe(10, 60) == "60.0 MB of 200.0 MB, 1.0 MB/s, 2 min left"


def test_an_outage_is_named_and_does_not_lower_the_rate(describe):
    describe(0, 0)
    assert describe(1, 100, is_waiting=True) == "100.0 MB of 200.0 MB, waiting for the connection"
    describe(600, 100)
    assert describe(610, 120) == "120.0 MB of 200.0 MB, 2.0 MB/s, 40 s left"


def test_a_stalled_or_restarted_transfer_has_no_rate(describe):
    describe(0, 0, 0)
    assert describe(10, 10, 0) == "10.0 MB, 1.0 MB/s"
    assert describe(100, 10, 0) == "10.0 MB"
    assert describe(110, 2, 0) == "2.0 MB"
