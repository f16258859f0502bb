"""The order in which a node probes the living: one that all nodes share, so that each is probed in every turn. Pure.

Where each node shuffles for itself, as in SWIM, a member goes unprobed for a whole turn with a chance of 1/e, and for
three with 5 %. Here the wall clock numbers the turns, and in each turn every node probes the member that is the same
number of places ahead of it in the ring. A round has each such distance once, shuffled. Nodes whose clocks or rings
differ only lose that agreement: each still probes every member once a round.
"""

from __future__ import annotations

from functools import lru_cache
from hashlib import blake2s


def distances(turn: int, peers: int) -> tuple[int, ...]:
    """Return each distance from 0 to `peers` - 1 once: that of this turn, then those to take if its member is busy."""
    number, at = divmod(turn, peers)
    order = _round(number, peers)
    return order[at:] + order[:at]


@lru_cache(maxsize=8)
def _round(number: int, peers: int) -> tuple[int, ...]:
    return tuple(sorted(range(peers), key=lambda distance: blake2s(b"%d %d" % (number, distance)).digest()))
