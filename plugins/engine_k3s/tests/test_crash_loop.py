"""Detecting the start and the end of a k3s crash loop."""

from __future__ import annotations

import pytest
from kairos_engine_k3s.health import STEADY, CrashLoop


def after(*runs: float) -> CrashLoop:
    """Return a crash loop detector that has seen k3s runs of these durations. A new run starts at time 1000."""
    loop, now = CrashLoop(), 0.0
    for length in runs:
        loop.note_running(now)
        loop.note_ended(now + length)
        loop.note_ended(now + length + 1)
        now += length + 5
    loop.note_running(1000)
    return loop


@pytest.mark.parametrize(
    ("runs", "is_on"),
    [
        ((), False),
        ((3,), False),
        ((3, 4), True),
        ((STEADY, 4), False),
        ((3, STEADY, 4), False),
        ((3, 4, STEADY), False),
    ],
)
def test_two_short_runs_in_a_row_are_a_crash_loop(runs: tuple[float, ...], is_on: bool) -> None:
    assert after(*runs).is_on is is_on


@pytest.mark.parametrize(("runs", "trial"), [((2, 2), 8), ((10, 2), 20), ((50, 55), STEADY)])
def test_a_crash_loop_ends_once_k3s_runs_longer_than_in_its_previous_runs(
    runs: tuple[float, ...], trial: float
) -> None:
    loop = after(*runs)
    loop.note_running(1000 + trial - 0.1)
    assert loop.is_on
    loop.note_running(1000 + trial)
    assert not loop.is_on
