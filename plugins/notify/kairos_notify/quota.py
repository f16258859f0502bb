"""Keeps the signs of life within ntfy's daily quota, so that it still accepts the alarms. No I/O.

ntfy counts each postponement as a message. Without a paid plan, everything behind one IP address shares the quota,
which is reset at midnight UTC. Source: ntfy, docs/publish.md ("Limitations") and server/types.go.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import NamedTuple

from kairos_notify.records import whole_number

DAY = 86400

MAX_DELAY = 3 * DAY
"""The longest delay of a scheduled message that ntfy accepts by default."""

POSTPONE_SHARE = 3 / 8
"""The part of the delay after which ntfy's message is postponed. Another sender can still make up for a missed turn."""

SHARE = 1 / 2
"""The part of the quota that the signs of life may use."""

RESERVE = 1 / 10
"""The part of the quota that is kept for alarms, even if several clusters share it."""


class Quota(NamedTuple):
    """The messages that a server allows in a day, and those that are left today. A `limit` of 0 is unknown."""

    limit: int = 0
    remaining: int = 0


def read_quota(account: Mapping[str, object]) -> Quota:
    """Parse the answer to GET /v1/account."""
    match account:
        case {"limits": {"messages": limit}, "stats": {"messages_remaining": remaining}}:
            return Quota(whole_number(limit), whole_number(remaining))
        case {"limits": {"messages": limit}}:
            return Quota(whole_number(limit), whole_number(limit))
    return Quota()


def usual_delay(wanted: int, limit: int) -> int:
    """Return the delay of the message about silence while nothing else uses much of the quota."""
    return max(wanted, _delay_for(limit, DAY)) if limit else wanted


def current_delay(wanted: int, quota: Quota, unix_now: float) -> int:
    """Return the delay with which the rest of today's quota lasts."""
    if not quota.limit:
        return wanted
    # Scaled so that an unused quota gives the usual delay.
    spare = (quota.remaining - RESERVE * quota.limit) / (1 - RESERVE)
    return max(usual_delay(wanted, quota.limit), _delay_for(spare, DAY - unix_now % DAY))


def _delay_for(messages: float, seconds: float) -> int:
    interval = seconds / max(SHARE * messages, 1)
    return min(math.ceil(interval / POSTPONE_SHARE), MAX_DELAY)
