"""Detects a crash loop from how long k3s runs. No I/O.

The log is not enough: k3s logs nothing when the kernel kills it. Nor is the node's status: Kubernetes reports a node as
ready for 50 s after the kubelet's last report, so a k3s that crashes just after each report always looks healthy.
"""

from __future__ import annotations

from collections import deque

STEADY = 60.0
"""Seconds after which a run counts as stable. A higher value detects slower loops, but reports recovery later."""

SHORT_RUNS = 2
"""Consecutive short runs that count as a crash loop. With a lower value, a single kill would count."""

MARGIN = 5.0
"""After a crash loop, k3s must run for 1.5 times the short runs plus this many seconds. Run times vary, and the agent
checks a ready k3s only every 3 s. A higher value reports recovery later."""


class CrashLoop:
    """Tracks the observed durations of a process's last runs to detect a crash loop."""

    def __init__(self) -> None:
        self._began: float | None = None
        self._short: deque[float] = deque(maxlen=SHORT_RUNS)

    def note_running(self, now: float) -> None:
        if self._began is None:
            self._began = now
        elif now - self._began >= self._stable_after():
            self._short.clear()

    def note_ended(self, now: float) -> None:
        """Record that the process has exited without being stopped on purpose."""
        if self._began is None:
            return
        length, self._began = now - self._began, None
        if length < STEADY:
            self._short.append(length)
        else:
            self._short.clear()

    @property
    def is_on(self) -> bool:
        """True if k3s is in a crash loop: its last runs were short, and the current run has not lasted much longer."""
        return len(self._short) == SHORT_RUNS

    def _stable_after(self) -> float:
        return min(STEADY, 1.5 * max(self._short) + MARGIN) if self.is_on else STEADY
