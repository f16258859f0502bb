"""Path MTU discovery: finds the largest datagram that a path carries, by probes that may not be fragmented. No I/O.

It needs no ICMP messages, and trusts none: a size works if its probe is acknowledged, and does not if the probe is lost
twice (RFC 8899). Meanwhile, data is sent in datagrams that may be fragmented. So a path whose MTU shrinks is slow until
the next search, but not dead.

A routine search first probes only the two sizes between which the last one ended. It goes on only if their result has
changed.
"""

from __future__ import annotations

from kairos_net_vpn.records.timers import NEVER

MIN_PATH_MTU = 1280
"""The lower end of the search: the minimum MTU of IPv6 (RFC 8200, section 5)."""

MAX_PATH_MTU = 9000
"""The upper end of the search: the usual size of jumbo frames."""

SAFE_DATAGRAM = MIN_PATH_MTU - 48
"""Bytes of the largest datagram that every path carries, after the headers of IPv6 and UDP."""

COMMON_MTUS = (1280, 1320, 1340, 1360, 1380, 1400, 1420, 1440, 1460, 1480, 1492, 1500, 1508, 9000)
"""Path MTUs probed in the first round: those of Ethernet, PPPoE and nested tunnels. 1508 distinguishes an MTU of 1500
from larger ones. These probes total 29 KB, plus 10 KB to repeat the last two."""
PRECISION = 128
"""The search ends when the uncertainty is below 1/128 of the size (0.8 %)."""
PROBES_PER_ROUND = 8
"""Sizes probed in each further round."""
PROBE_TIMEOUT = 0.75
"""Seconds after which a probe counts as lost. Raising it works on slower paths, and delays the result, twice in each
round."""
RAISE_INTERVAL = 600.0
"""Seconds until the next search, since the path may carry larger datagrams by then (RFC 8899, PMTU_RAISE_TIMER)."""
MIN_SEARCH_INTERVAL = 10.0
"""Minimum seconds between two path MTU searches."""


class PathMtuSearch:
    """The path MTU search on one path. All sizes include the IP header."""

    __slots__ = (
        "_high",
        "_last_bounds",
        "_low",
        "_probes_of_round",
        "_started",
        "_unacknowledged",
        "due",
        "found",
        "is_idle",
    )

    def __init__(self) -> None:
        self.due = NEVER
        """When to call `sizes_to_probe`."""
        self.found: int | None = None
        """The path MTU; None while it is unknown."""
        self._low = MIN_PATH_MTU - 1
        self._high = MAX_PATH_MTU + 1
        self._unacknowledged: set[int] = set()
        self._probes_of_round = 0
        self._last_bounds: tuple[int, ...] = ()
        """The largest size that worked in the last search, and the smallest that did not. Empty if in doubt."""
        self._started = -NEVER
        self.is_idle = True
        """Whether no search has begun on this path since it was last used."""

    def start(self, now: float) -> None:
        """Begin a path MTU search, at most once per MIN_SEARCH_INTERVAL. The old MTU is used until the search ends."""
        if now >= self._started + MIN_SEARCH_INTERVAL:
            self._last_bounds = ()
            self.resume(now)

    def resume(self, now: float) -> None:
        """Begin a routine search, because data flows on an idle path."""
        self._started = self.due = now
        self.is_idle = False
        self._reset()

    def _reset(self) -> None:
        self._low = MIN_PATH_MTU - 1
        self._high = MAX_PATH_MTU + 1
        self._unacknowledged = set()
        self._probes_of_round = 0

    def forget(self) -> None:
        """Discard the path MTU, since the path has changed."""
        self.due = NEVER
        self.found = None
        self._last_bounds = ()
        self._started = -NEVER
        self.is_idle = True

    def stop(self) -> None:
        """Pause the path MTU search until data flows again. The last result, `found`, is kept."""
        self.due = NEVER
        self._started = -NEVER
        self.is_idle = True

    def acknowledge(self, size: int) -> None:
        """Note that a probe of this size was acknowledged."""
        self._unacknowledged.discard(size)
        self._low = max(self._low, size)
        if size >= self._high:  # its answer came late: the size works
            self._high = MAX_PATH_MTU + 1
        self.found = max(self.found or 0, self._low)

    def sizes_to_probe(self, now: float) -> tuple[int, ...]:
        """Return the sizes to probe now, and set `due` to the time of the next call."""
        lost = {size for size in self._unacknowledged if size > self._low}
        if lost and self._probes_of_round == 1:
            self._probes_of_round = 2
            self.due = now + PROBE_TIMEOUT
            return tuple(sorted(lost))
        if self._probes_of_round and self._last_bounds and self._low != self._last_bounds[0]:  # the path has changed
            self._last_bounds = ()
            self._reset()
        if self._probes_of_round:
            if self._low < MIN_PATH_MTU:  # no probe arrived: the path is down, so its MTU is unknown
                self.due = now + MIN_SEARCH_INTERVAL
                self._unacknowledged = set()
                self._probes_of_round = 0
                return ()
            self._high = min(lost, default=self._high)
            self.found = self._low
            if self._high - self._low <= self._low // PRECISION or self._low == MAX_PATH_MTU:
                self.due = now + RAISE_INTERVAL
                self._last_bounds = tuple(size for size in (self._low, self._high) if size <= MAX_PATH_MTU)
                self._reset()
                return ()
            sizes = _between(self._low, self._high)
        else:
            sizes = self._last_bounds or COMMON_MTUS
        self._unacknowledged = set(sizes)
        self._probes_of_round = 1
        self.due = now + PROBE_TIMEOUT
        return tuple(sizes)


def _between(low: int, high: int) -> tuple[int, ...]:
    """Return up to PROBES_PER_ROUND probe sizes, evenly spaced between `low` and `high`."""
    return tuple(
        dict.fromkeys(
            low + (high - low) * i // (PROBES_PER_ROUND + 1) for i in range(1, PROBES_PER_ROUND + 1) if high - low > i
        )
    )
