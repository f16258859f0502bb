"""Adapts timeouts to slow peers, from the answers that arrive after their probe has timed out.

A lost packet tells nothing about speed, but a late answer does: the peer, this node or the path is overloaded, and
retrying sooner only adds to the load. One slow peer lengthens only its own timeouts. When several are slow, the cause
is probably shared, and all timeouts grow.

When a rack starts after a power cut, every node is short of CPU. So nodes with more than ten peers also save work: they
read the ledger less often, delay their reports of progress, and contact a new address with a datagram before a TLS
handshake.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import nlargest

from kairos_core.gossip.membership import MemberState
from kairos_core.model import PeerId

MAX_DELAY = 20.0
"""Seconds after a probe for which its answer still proves that the peer is alive."""

MAX_SCALE = 8.0
"""The largest factor for timeouts, as in Lifeguard (Dadgar et al. 2018). It bounds how late a failure is detected."""

MARGIN = 2.5
"""A probe's timeout grows to this multiple of a late answer's delay: after 40 % of it, others are asked to help."""

MEMORY = 30.0
"""Seconds for which a late answer affects timeouts."""

SLOW_PEERS = 3
"""Slow peers that lengthen the timeouts for all. Fewer would let one peer slow down the detection of other failures."""


class LateAnswers:
    """Tracks recent late answers, and sets each member's `timeout_scale`."""

    def __init__(self) -> None:
        self.shared_scale = 1.0
        self._slow: dict[PeerId, tuple[float, float]] = {}  # scale, and until when it applies

    def record(self, member: MemberState, delay: float, now: float) -> None:
        """Record a late answer to a probe. `delay` is its response time as a multiple of the normal timeout."""
        if delay > 1.0:
            member.timeout_scale = min(MAX_SCALE, MARGIN * delay)
            self._slow[member.peer] = (member.timeout_scale, now + MEMORY)

    def update(self, members: Iterable[MemberState], now: float) -> None:
        """Forget old late answers, and update each member's `timeout_scale`. Costs nothing if no peer is slow."""
        if not self._slow:
            return
        self._slow = {peer: slow for peer, slow in self._slow.items() if slow[1] > now}
        slowest = nlargest(SLOW_PEERS, (scale for scale, _ in self._slow.values()))
        self.shared_scale = slowest[-1] if len(slowest) == SLOW_PEERS else 1.0
        for member in members:
            member.timeout_scale = max(self.shared_scale, self._slow.get(member.peer, (1.0,))[0])
