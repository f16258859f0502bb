"""The signs of life of a whole day, against the quota of ntfy's public server."""

import pytest
from kairos_notify.endpoint import QUOTA_AGE
from kairos_notify.quota import DAY, POSTPONE_SHARE, Quota, current_delay

LIMIT = 250


def used_in_a_day(wanted, clusters):
    now, used, read_at = 0.0, 0, -QUOTA_AGE
    while now < DAY:
        if now - read_at >= QUOTA_AGE:
            read_at = now
            delay = current_delay(wanted, Quota(LIMIT, LIMIT - used), now)
        used += clusters
        now += delay * POSTPONE_SHARE
    return used


def test_the_default_delay_is_never_extended():
    assert used_in_a_day(2400, clusters=1) == 96


def test_a_short_delay_uses_half_of_the_quota():
    assert used_in_a_day(600, clusters=1) == LIMIT / 2


@pytest.mark.parametrize("clusters", [2, 3, 5])
def test_clusters_behind_one_router_leave_room_for_alarms(clusters):
    assert used_in_a_day(2400, clusters) <= LIMIT - 15
