"""Tells a crash loop by how long k3s runs. Pure.

The log does not always tell it: a k3s that the kernel kills has no last words. Nor does Kubernetes, which calls a node
ready for 50 s after its kubelet has last reported, so a k3s that ends a moment after that report looks well each time.
"""

from __future__ import annotations

from collections import deque

STEADY = 60.0
"""Seconds after which a run counts as good. Raising it notices slower loops, and calls a mended k3s ready later."""

SHORT_RUNS = 2
"""Short runs in a row that make a loop. Lowering it takes a single kill for one."""

MARGIN = 5.0
"""Seconds that a run must last beyond one and a half times the short ones. Runs differ, and the agent looks at a ready
k3s only every 3 s. Raising it calls a mended k3s ready later."""


class CrashLoop:
    """The lengths of the last runs of one program, as far as they were seen."""

    def __init__(self) -> None:
        self._began: float | None = None
        self._short: deque[float] = deque(maxlen=SHORT_RUNS)

    def note_running(self, now: float) -> None:
        if self._began is None:
            self._began = now
        elif now - self._began >= self._trial():
            self._short.clear()

    def note_ended(self, now: float) -> None:
        """Note that the program does not run, though nobody has stopped it."""
        if self._began is None:
            return
        length, self._began = now - self._began, None
        if length < STEADY:
            self._short.append(length)
        else:
            self._short.clear()

    @property
    def is_on(self) -> bool:
        """Whether the last runs were short, and the present one has not yet outlasted them."""
        return len(self._short) == SHORT_RUNS

    def _trial(self) -> float:
        return min(STEADY, 1.5 * max(self._short) + MARGIN) if self.is_on else STEADY
