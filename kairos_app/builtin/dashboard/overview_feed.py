"""The dashboard's event stream. It sends all of the dashboard's data (the overview) first, and then only changes.

The overview is polled, because findings and tunnels change without a ledger update. All clients share one sample.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from weakref import WeakValueDictionary

from kairos_app.api.sse import encode_event
from kairos_app.builtin.dashboard.overview import Document, difference, overview
from kairos_app.control.interface import Control

SAMPLE_INTERVAL = 0.25
"""Minimum seconds between two samples. A higher value shows changes later, and uses less CPU."""

SAMPLE_RESTS = 19
"""The pause after a sample, as a multiple of its duration: all open dashboards together use at most 5 % of a CPU."""

HEARTBEAT = 3.0
"""Seconds without a change after which an empty event is sent. Without events, the dashboard reports a hung agent."""


SETTLE_TIME = 6.0
"""Seconds after a machine has stopped answering in which a bridge blames no machine. If the laptop has lost its
network, the others follow within that time. A higher value shows a real loss later."""

_CHECKING = {"mood": "forming", "headline": "checking the connection to the machines", "detail": ""}


class AlarmDelay:
    """Holds back a bridge's summary and advice while machines stop answering one after the other. No I/O."""

    def __init__(self) -> None:
        self._silent: set[str] | None = None
        self._until = 0.0

    def apply(self, shown: Document, now: float) -> Document:
        """Return the dashboard's data, without the alarm if it may still turn out that this machine is cut off."""
        silent = {peer for peer, machine in shown["machines"].items() if machine["state"] == "silent"}
        if self._silent is not None and silent - self._silent:
            self._until = now + SETTLE_TIME
        self._silent = silent
        if not silent or now >= self._until or shown["me"]["kind"] != "operator":
            return shown
        return {**shown, "verdict": _CHECKING, "todo": [], "offers": {**shown["offers"], "restore": False}}


class _Sampler:
    """Caches the dashboard's data about a node, and refreshes it when the polling interval has passed."""

    def __init__(self, control: Control) -> None:
        self._control = control
        self._due = 0.0
        self._alarms = AlarmDelay()
        self._latest: Document = {}

    def sample(self) -> Document:
        if time.monotonic() >= self._due:
            began = time.thread_time()
            self._latest = self._alarms.apply(overview(self._control), time.monotonic())
            self._due = time.monotonic() + max(SAMPLE_INTERVAL, SAMPLE_RESTS * (time.thread_time() - began))
        return self._latest


_samplers: WeakValueDictionary[Control, _Sampler] = WeakValueDictionary()  # freed when the last client disconnects


async def overview_events(control: Control) -> AsyncIterator[bytes]:
    """Yield the dashboard's updates as server-sent events, forever. A slow client skips updates; none are queued."""
    sampler = _samplers.setdefault(control, _Sampler(control))
    shown: Document = {}
    sent_at = 0.0
    while True:
        latest = sampler.sample()
        changed = {} if latest is shown else difference(shown, latest)
        shown = latest
        if changed or time.monotonic() >= sent_at + HEARTBEAT:
            yield encode_event("overview", changed)
            sent_at = time.monotonic()
        await asyncio.sleep(SAMPLE_INTERVAL)
