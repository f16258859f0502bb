"""Network time: the wall time that a node uses. The node uses its own clock, or its peers' if its own is far off.

Keys and leases need clocks that roughly agree, and machines without a clock battery start with an arbitrary time. In
each session both peers send their own clock's time (HELLO), and the node uses the upper median of these and its own. So
one wrong clock in three is outvoted, and of two clocks the later wins, because a clock that lost power is behind. Nodes
never send corrected times, so errors cannot reinforce themselves.

A peer's reading is outdated once either clock is set. So a node asks again when its own clock jumps, and periodically
while it is outvoted.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from itertools import chain, islice
from math import inf

from kairos_core.model import PeerId

TOLERANCE = 60.0
"""Seconds by which the local clock may be off and still be used. A higher value gets closer to the limit at which
entries are rejected (`kairos_core.ledger.hybrid_clock.MAX_AHEAD`); a lower one corrects harmless differences."""

MORE_CLOCKS = 32
"""Number of clocks to query when two disagree. More can outvote more wrong clocks, at one stream each."""

MAX_CLOCKS = 256
"""Maximum peer clocks remembered. Bounds memory if a member creates fake peers; more would not improve the result."""

FIRST_RECHECK = 30.0
"""Seconds until a node whose clock was outvoted asks its peers again. The interval then doubles."""

LAST_RECHECK = 3600.0
"""The longest interval, in seconds, after which such a node asks again."""


class NetworkTime:
    """A wall clock that other clocks can correct."""

    def __init__(self) -> None:
        self._own = self._monotonic = 0.0  # the last readings
        self._heard: dict[PeerId, float] = {}  # the wall time at which our monotonic clock was zero, by their clocks
        self._low, self._high = -inf, inf  # the two of these between which our own clock is the median
        self._outdated: set[PeerId] = set()  # peers to ask again; their last time counts until they answer
        self._recheck_at = -inf
        self._recheck_after = FIRST_RECHECK
        self._has_jumped = False

    def read(self, own: float, monotonic: float) -> float:
        """Record readings of this machine's wall clock and monotonic clock, and return `unix_now`."""
        is_steady = self._agrees(own - monotonic)
        self._own = own
        self._monotonic = monotonic
        if not is_steady and self._heard:
            self._has_jumped = True
            self._recheck_after = FIRST_RECHECK
            self._outdate()
        return own + self.offset

    @property
    def unix_now(self) -> float:
        """The wall time that this node uses, at the last reading."""
        return self._own + self.offset

    def own_ms(self) -> int:
        """Return this machine's uncorrected time in milliseconds, for the HELLO message."""
        return max(0, int(self._own * 1000))

    @property
    def offset(self) -> float:
        """The correction in seconds to add to this machine's clock; 0.0 if the clock's error is within TOLERANCE."""
        zero = self._own - self._monotonic
        if self._low - zero > TOLERANCE:
            return self._low - zero
        return self._high - zero if zero - self._high > TOLERANCE else 0.0

    def heard(self, peer: PeerId, unix_ms: int, alive: Container[PeerId] | None = None) -> bool:
        """Record a peer's clock reading; return True if this changes the corrected (network) time of this node.

        If all peers that are `alive` agree with our clock, absent ones that were behind no longer count: they cannot
        report that their clocks were set.
        """
        before = self.offset
        self._heard.pop(peer, None)
        self._heard[peer] = unix_ms / 1000 - self._monotonic
        if len(self._heard) > MAX_CLOCKS:
            del self._heard[next(iter(self._heard))]
        if alive is not None and self.offset < 0:
            self._forget_absent(peer, alive)
        self._outdated = (self._outdated & self._heard.keys()) - {peer}
        zeros = [-inf, *sorted(self._heard.values()), inf]
        middle = (len(self._heard) + 1) // 2
        self._low, self._high = zeros[middle : middle + 2]
        return abs(self.offset - before) > TOLERANCE

    def take_jump(self) -> bool:
        """Return True if the clock was changed or the system slept since the last call.

        The caller must then ask all peers for the time again.
        """
        has_jumped = self._has_jumped
        self._has_jumped = False
        return has_jumped

    def recheck(self) -> bool:
        """Return True if peers disagree with our clock and it is time to ask them all again. Call this regularly."""
        if not self.offset:
            self._recheck_after = FIRST_RECHECK
            return False
        if is_due := self._monotonic >= self._recheck_at:
            self._outdate()
        return is_due

    def unheard(self, peers: Iterable[PeerId]) -> Iterator[PeerId]:
        """Yield the peers that this node should ask for the current time.

        These are the peers whose last clock reading is old and, if the clocks disagree, peers not asked yet.

        After a disagreement, MORE_CLOCKS are collected, because the few known so far might be the wrong ones.
        """
        wanted = 0 if all(map(self._agrees, self._heard.values())) else max(0, MORE_CLOCKS - len(self._heard))
        if not wanted and not self._outdated:
            return iter(())
        known = list(peers)
        outdated = islice((peer for peer in known if peer in self._outdated), MORE_CLOCKS)
        return chain(outdated, islice((peer for peer in known if peer not in self._heard), wanted))

    def count_agreeing(self, peers: Container[PeerId]) -> int:
        """Return how many of these peers have sent a time that is within TOLERANCE of this machine's clock."""
        return sum(self._agrees(zero) for peer, zero in self._heard.items() if peer in peers)

    def _agrees(self, zero: float) -> bool:
        return abs(zero - (self._own - self._monotonic)) <= TOLERANCE

    def _outdate(self) -> None:
        self._outdated = set(self._heard)
        self._recheck_at = self._monotonic + self._recheck_after
        self._recheck_after = min(2 * self._recheck_after, LAST_RECHECK)

    def _forget_absent(self, sender: PeerId, alive: Container[PeerId]) -> None:
        if all(self._agrees(zero) for peer, zero in self._heard.items() if peer == sender or peer in alive):
            earliest = self._own - self._monotonic - TOLERANCE
            self._heard = {peer: zero for peer, zero in self._heard.items() if zero >= earliest}

    @property
    def warning(self) -> str | None:
        """A warning that the local clock is wrong, or None if it is right."""
        offset = self.offset
        if not offset:
            return None
        side = "behind" if offset > 0 else "ahead of"
        return (
            f"the clock of this machine is {_span(abs(offset))} {side} the network's, so this node uses network time "
            "instead. Set the clock, or those of the other machines if this one is right. Use `date -s`, or a time "
            "server: timedatectl set-ntp true"
        )


def _span(seconds: float) -> str:
    hours, minutes = divmod(round(seconds / 60), 60)
    days, hours = divmod(hours, 24)
    parts = ((days, "day" if days == 1 else "days"), (hours, "h"), (minutes, "min"))
    return " ".join(f"{count} {unit}" for count, unit in parts if count)
