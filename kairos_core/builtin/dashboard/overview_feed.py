"""Feeds the page: the overview once, then its differences, for as long as somebody reads.

The overview is sampled, since findings and tunnels change without any entry of the ledger. All readers share a sample.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from weakref import WeakValueDictionary

from kairos_core import Control, encode_event
from kairos_core.builtin.dashboard.overview import Document, difference, overview

SAMPLE_INTERVAL = 0.25
"""Least seconds between two samples. Raising it shows a change later, and costs less."""

SAMPLE_RESTS = 19
"""The pause after a sample, as a multiple of its duration: all open pages take a twentieth of a processor at most."""

HEARTBEAT = 3.0
"""Seconds without a change after which an empty difference is sent: without any, the page says that the agent hangs."""


class _Sampler:
    """Keeps the latest overview of a node until the next one is due."""

    def __init__(self, control: Control) -> None:
        self._control, self._due = control, 0.0
        self._latest: Document = {}

    def sample(self) -> Document:
        if time.monotonic() >= self._due:
            began = time.thread_time()
            self._latest = overview(self._control)
            self._due = time.monotonic() + max(SAMPLE_INTERVAL, SAMPLE_RESTS * (time.thread_time() - began))
        return self._latest


_samplers: WeakValueDictionary[Control, _Sampler] = WeakValueDictionary()  # each goes with its last reader


async def overview_events(control: Control) -> AsyncIterator[bytes]:
    """Yield server-sent events without end. A slow reader skips samples: nothing queues up for it."""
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
