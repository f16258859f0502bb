"""Which backups a holder keeps."""

import random

import pytest
from kairos_volumes.holding.retention import DAY, HOUR, MAX_AGE, PERIODS, RECENT, WEEK, retained

START = 3000 * WEEK


def after(arrivals, held=()):
    """Return the arrivals that remain if a holder expires backups after each one."""
    held = list(held)
    for arrival in arrivals:
        held.append(arrival)
        held = [held[position] for position in sorted(retained(held, arrival))]
    return held


def test_hourly_backups_thin_out_to_days_and_weeks():
    now = START + 8 * WEEK - HOUR
    held = after(range(START, now + 1, HOUR))
    hours = range(now - 23 * HOUR, now + 1, HOUR)
    days, weeks = range(START + 7 * WEEK, now, DAY), range(START + 4 * WEEK, now, WEEK)
    assert held == sorted({*hours, *days, *weeks})


@pytest.mark.parametrize("seed", range(5))
def test_a_flood_displaces_no_more_than_the_passing_time_does(seed):
    draw, now = random.Random(seed), START + 2 * WEEK
    honest, seconds = after(range(START, now, HOUR)), draw.randrange(HOUR, 3 * DAY)
    flooded = after(sorted([now + draw.uniform(0, seconds) for _ in range(2000)]), honest)
    assert set(after(range(now, now + seconds, HOUR), honest)) & set(honest) <= set(flooded)
    assert START in flooded
    assert len(flooded) <= RECENT + sum(PERIODS.values())


def test_the_last_backup_of_a_deleted_claim_stays():
    assert retained([START, START + HOUR], START + HOUR + MAX_AGE) == {1}
    assert retained([], START) == set()


def test_a_clock_that_goes_back_deletes_nothing():
    assert retained([START, START + HOUR, 0], 0) == {0, 1, 2}
