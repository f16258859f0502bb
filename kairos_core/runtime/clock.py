"""Reads the clocks of this machine for network time."""

from __future__ import annotations

import time
from collections.abc import Callable

from kairos_core.node.network_time import NetworkTime


class SystemClock(NetworkTime):
    """A `NetworkTime` (wall clock corrected by peers) that takes its readings from the system clocks."""

    def __init__(self, wall: Callable[[], float] = time.time) -> None:
        super().__init__()
        self._wall = wall

    def now(self) -> float:
        """Return the wall time (unix seconds) that this node uses."""
        return self.read(self._wall(), time.monotonic())
