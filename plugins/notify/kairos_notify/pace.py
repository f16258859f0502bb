"""Slows a flood of messages, so that a faulty worker cannot use up the 250 a day of ntfy's public server. No I/O."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection

from kairos_notify.decisions import Update
from kairos_notify.problems import Key

BURST = 10
BURST_TIME = 3 * 3600.0
"""More than BURST messages in this many seconds are a flood."""

SLOW_PACE = 900.0
"""Seconds between the messages of a flood."""

NEWS_PACE = 120.0
"""The same for a problem that has no part in the flood. A lost machine never waits."""


class Pace:
    """The recent messages of one sender. `senders` are peer IDs."""

    def __init__(self) -> None:
        self._times: deque[float] = deque(maxlen=BURST)
        self._sources: deque[set[Key | str]] = deque(maxlen=BURST)

    def note(self, update: Update, senders: Collection[str], now: float) -> None:
        """Record a delivery."""
        self._times.append(now)
        self._sources.append(_sources_of(update, senders))

    def allows_at(self, update: Update, senders: Collection[str]) -> float:
        """Return the earliest time for a message."""
        is_flood = len(self._times) == BURST and self._times[-1] - self._times[0] < BURST_TIME
        if not is_flood or any(each.problem.is_loss for each in (*update.opened, *update.resolved)):
            return -math.inf
        news = _sources_of(update, senders).difference(*self._sources)
        return self._times[-1] + (NEWS_PACE if news else SLOW_PACE)


def _sources_of(update: Update, senders: Collection[str]) -> set[Key | str]:
    """A machine that is no sender counts as one source, since it can invent any number of problems."""
    problems = (each.problem for each in update.opened)
    return {each.peer if each.peer and each.peer not in senders else each.key for each in problems}
