"""Keeps a sender from taking over at the moment when an earlier one delivers.

Each sender measures a problem by its own observations. So after a restart or a freeze, the message may be due on the
first sender just as a later one has waited long enough.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from kairos_core import JobHost
from kairos_notify.senders import Sender, ask

SPREAD_TIME = 10.0
"""Seconds in which the record of a delivery reaches the other senders."""

YIELD_TIME = 45.0
"""Seconds for which a sender leaves the destination to a later one: a request's time limit, and SPREAD_TIME."""


class Turn:
    """One sender's right to deliver to one destination."""

    def __init__(self, host: JobHost, destination_id: str) -> None:
        self._host = host
        self._id = destination_id
        self._is_taken = False
        self._delivered_at = -math.inf
        self.yields_until = -math.inf
        """The time before which this sender must not deliver, because a later one does."""

    @contextmanager
    def taken(self) -> Iterator[None]:
        """Refuse the requests of later senders until the block ends."""
        self._is_taken = True
        try:
            yield
        finally:
            self._is_taken = False

    def note_delivery(self) -> None:
        """Refuse requests for a little longer, since their senders may not know of this delivery yet."""
        self._delivered_at = time.monotonic()

    async def is_granted_by(self, earlier: Sequence[Sender]) -> bool:
        """Ask the earlier senders to yield. One that does not answer cannot refuse."""
        request = {"request": "take-over", "id": self._id}
        replies = await asyncio.gather(*(ask(self._host, each.peer, request) for each in earlier))
        return not any(reply and reply.get("is_granted") is False for reply in replies)

    def answer(self) -> dict[str, bool]:
        """Answer a later sender's request."""
        is_granted = not self._is_taken and time.monotonic() - self._delivered_at >= SPREAD_TIME
        if is_granted:
            self.yields_until = time.monotonic() + YIELD_TIME
        return {"is_granted": is_granted}
