"""When to read an address list: in turns while all is well, and quickly after a connection was lost. No I/O."""

from __future__ import annotations

from math import inf

from kairos_core import PeerId

SPACING = 0.7
"""Minimum average seconds between the lookups of all connected members together. They may share one external address,
which libtorrent blocks after 50 datagrams in ten seconds, and a lookup sends up to two to each host."""

MIN_PAUSE = 1.5
"""Seconds between a node's lookups at the start of a search. A lower value would exceed `Policy.to_one`."""

MIN_DURATION = 10.0
"""Seconds that a search lasts if no peer is lost: a new network may take that long to work."""


def until_turn(place: int, readers: int, interval: float, unix_now: float) -> float:
    """Return the seconds until a member's next turn, if `readers` members together read once in each `interval`.

    Random pauses with the same average would make a new node wait twice as long, and sometimes many times as long.
    """
    earliest = interval / 2  # a timer that is slightly early must not take the same turn twice
    return earliest + (place * interval - unix_now - earliest) % (readers * interval)


class Search:
    """The search for lost peers. Its pause is the time that it has lasted, multiplied by `backoff`."""

    def __init__(self, backoff: float) -> None:
        self.lost: frozenset[PeerId] = frozenset()
        self.awaited: frozenset[str] = frozenset()
        """The sites from which an answer to a request for NAT probing may come."""
        self._backoff = backoff
        self._started = -inf

    def start(self, now: float) -> None:
        self._started = now

    def pause(self, now: float) -> float:
        """Return the seconds until the next lookup; infinite if there is nothing to search for."""
        elapsed = now - self._started
        if not self.lost and not self.awaited and elapsed > MIN_DURATION:
            return inf
        return max(MIN_PAUSE, elapsed * self._backoff)
