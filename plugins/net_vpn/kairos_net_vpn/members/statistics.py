"""Compares the data plane's statistics over time, to find unresponsive peers and count recent drops. No I/O."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Mapping

from kairos_net_vpn.dataplane.messages import Stats


class DeadPeerDetection:
    """Finds peers that do not answer data or handshakes (like RFC 3706 for IKE). Times are monotonic seconds.

    The count of sent bytes cannot show this: every exchange ends with a keepalive, which a healthy peer never answers.
    """

    def __init__(self) -> None:
        self._received: dict[bytes, int] = {}
        self._since: dict[bytes, float] = {}

    def note(self, stats: Stats, now: float) -> None:
        """Update the list of unresponsive peers from the data plane's latest statistics."""
        silent = (peer for peer in stats.peers if peer.awaits_answer and peer.received == self._received.get(peer.key))
        self._since = {peer.key: self._since.get(peer.key, now) for peer in silent}
        self._received = {peer.key: peer.received for peer in stats.peers}

    def unanswered(self, now: float) -> Mapping[bytes, float]:
        """Return the seconds since the first unanswered packet, for each unresponsive peer."""
        return {key: now - since for key, since in self._since.items()}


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
