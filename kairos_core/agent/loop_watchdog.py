"""Logs which plugin blocks the event loop. It only reports: Python cannot safely interrupt other code."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Sequence
from importlib.metadata import entry_points

from kairos_core.registry.builtin_names import is_own
from kairos_core.registry.loader import GROUP, origin

logger = logging.getLogger(__name__)

INTERVAL = 5.0
"""Seconds between two checks. A block is reported after two to three; a lower value wakes an idle agent more often."""

_SHOWN_FRAMES = 12


class LoopWatchdog:
    """Watches the event loop from another thread. A third-party plugin that blocks it is added to `warnings`."""

    def __init__(self, warnings: list[str], interval: float = INTERVAL) -> None:
        self._warnings = warnings
        self._interval = interval
        self._stopped = threading.Event()

    async def watch(self, work: Awaitable[None]) -> None:
        """Await `work`, and meanwhile report each block of the running loop once."""
        self._beat()
        threading.Thread(target=self._check, args=(threading.get_ident(),), name="loop-watchdog", daemon=True).start()
        try:
            await work
        finally:
            self._timer.cancel()
            self._stopped.set()

    def _beat(self) -> None:
        self._last_beat = (time.monotonic(), time.process_time())
        self._timer = asyncio.get_running_loop().call_later(self._interval, self._beat)

    def _check(self, thread: int) -> None:
        seen = None
        reported = None
        while not self._stopped.wait(self._interval):
            beat = self._last_beat
            now, cpu = beat
            # A process that was frozen is late too, but recovers before the next check. Native code that holds the
            # interpreter's lock allows no second check, so its CPU time counts instead.
            is_stuck = beat is seen or time.process_time() - cpu > self._interval
            if is_stuck and beat is not reported and time.monotonic() - now > 2 * self._interval:
                reported = beat
                self._report(thread)
            seen = beat

    def _report(self, thread: int) -> None:
        innermost = sys._current_frames().get(thread)
        if innermost is None:
            return
        stack = [
            (str(frame.f_globals.get("__name__")), frame.f_code.co_name, line)
            for frame, line in traceback.walk_stack(innermost)
        ]
        plugin = _distribution_of([module for module, _, _ in stack])
        places = ", called from ".join(f"{module}.{name}:{line}" for module, name, line in stack[:_SHOWN_FRAMES])
        culprit = f"the plugin {plugin}" if plugin else "a slow call"
        logger.warning("%s blocks the agent, which cannot answer its peers meanwhile. It is in %s", culprit, places)
        warning = f"{culprit} has blocked the agent; see the agent's log. Upgrade it, or add it to p2p.plugins.disabled"
        if plugin and not is_own(plugin) and warning not in self._warnings:
            self._warnings.append(warning)


def _distribution_of(modules: Sequence[str]) -> str:
    """Return the distribution of the first module that belongs to a plugin, or ""."""
    owners = {_package(point.value): origin(point)[0] for point in entry_points(group=GROUP)}
    found = (owners.get(_package(module)) for module in modules)
    return next((owner for owner in found if owner and owner != "kairos-core"), "")


def _package(reference: str) -> str:
    return reference.partition(":")[0].partition(".")[0]
