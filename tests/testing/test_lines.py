"""The access lines of the lab's internet, as values."""

from dataclasses import replace
from random import Random

import pytest

from kairos_testing.lab.lines import DSL, MOBILE, Line, Modem


def upload(line: Line, packets: int) -> list[float]:
    """Send packets of 10,000 bits at once, and return the times of those that arrive."""
    modem = Modem()
    modem.use(line)
    random = Random(1)
    times = [modem.up.carry(1250, 0.0, random) for _ in range(packets)]
    return [each for each in times if each is not None]


def test_packets_arrive_at_the_rate_of_the_line() -> None:
    assert upload(DSL, 3) == pytest.approx([0.0135, 0.0145, 0.0155])


def test_a_full_buffer_drops_packets() -> None:
    assert len(upload(DSL, 2000)) == pytest.approx(1500, abs=1)


def test_a_mobile_line_loses_some_packets_and_keeps_the_order_of_the_rest() -> None:
    times = upload(replace(MOBILE, up_buffer=60), 10_000)
    assert 9850 < len(times) < 9950
    assert times == sorted(times)
