"""Compares the data plane's statistics over time, to find unresponsive peers and count recent drops. No I/O."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Mapping
from dataclasses import dataclass

from kairos_net_vpn.dataplane.messages import PeerStats, Stats

IDLE_AFTER = 60.0
"""Seconds without a packet to a peer after which it counts as idle, not dead. Must exceed 30 s, the longest interval
between handshake retries, or a dead peer would look idle."""


@dataclass(slots=True)
class _Silence:
    since: float
    sent_at: float


class DeadPeerDetection:
    """Finds peers that do not answer the packets sent to them (like RFC 3706 for IKE). Times are monotonic seconds.

    A peer to which nothing is sent is idle, not dead.
    """

    def __init__(self) -> None:
        self._before: dict[bytes, PeerStats] = {}
        self._silent: dict[bytes, _Silence] = {}

    def note(self, stats: Stats, now: float) -> None:
        """Update the list of unresponsive peers from the data plane's latest statistics."""
        before, self._before = self._before, {peer.key: peer for peer in stats.peers}
        silent, self._silent = self._silent, {}
        for key, peer in self._before.items():
            last, silence = before.get(key), silent.get(key)
            if last is None or peer.received != last.received:
                continue
            if peer.sent > last.sent:
                self._silent[key] = _Silence(silence.since if silence else now, now)
            elif silence is not None and now < silence.sent_at + IDLE_AFTER:
                self._silent[key] = silence

    def unanswered(self, now: float) -> Mapping[bytes, float]:
        """Return the seconds since the first unanswered packet, for each unresponsive peer."""
        return {key: now - silence.since for key, silence in self._silent.items()}


class RecentDrops:
    """Counts the packets dropped within the last `window` seconds."""

    def __init__(self, window: float) -> None:
        self._window = window
        self._counts: deque[tuple[float, Mapping[str, int]]] = deque()

    def note(self, stats: Stats, now: float) -> None:
        """Store the data plane's latest drop counters, and discard samples that are older than the time window."""
        self._counts.append((now, stats.drops))
        while self._counts[0][0] < now - self._window:
            self._counts.popleft()

    def counted(self) -> Mapping[str, int]:
        """Return the number of packets dropped within the time window, by drop reason."""
        counts = Counter(self._counts[-1][1] if self._counts else {})
        counts.subtract(self._counts[0][1] if self._counts else {})
        return counts
