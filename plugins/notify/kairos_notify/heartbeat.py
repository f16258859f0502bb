"""Gives a destination regular signs of life, so that it notices when no machine can send any more."""

from __future__ import annotations

import time
from collections.abc import Sequence

from kairos_core import JobHost
from kairos_notify.delivery import Answer
from kairos_notify.destinations import Destination, Format
from kairos_notify.endpoint import Endpoint, network_time
from kairos_notify.messages import back_message
from kairos_notify.records import whole_number
from kairos_notify.senders import Sender, ask

INTERVAL = 300.0
"""Seconds between two requests to a heartbeat service."""

POSTPONE_SHARE = 3 / 8
"""The part of the delay after which ntfy's message is postponed. Another sender can still make up for a missed turn."""

FIRST_BEAT = 20.0
"""Seconds after a start in which a sender finds the others. Each later sender waits as long again."""


class Heartbeat:
    """The signs of life of one sender. They are not in the ledger, because every member would save each of them."""

    def __init__(self, host: JobHost, destination: Destination, endpoint: Endpoint) -> None:
        self._host = host
        self._destination = destination
        self._endpoint = endpoint
        self._is_ntfy = destination.format is Format.NTFY
        self._interval = destination.silence * POSTPONE_SHARE if self._is_ntfy else INTERVAL
        self._started = time.monotonic()
        self._last_turn: float | None = None
        self._has_beaten = False  # in the last turn
        self._unix_beaten = 0.0  # by this machine's own clock, which also runs during a suspend
        self._is_unreadable = False
        self.postponed = 0
        """The Unix time of the last beat if ntfy cannot be asked about it, and otherwise 0."""

    @property
    def is_beating(self) -> bool:
        """True if this sender gives the signs of life, and the last one has arrived."""
        return self._has_beaten and time.monotonic() - (self._last_turn or 0.0) < 1.2 * self._interval

    def due_at(self, position: int) -> float:
        """Return the time of this sender's next turn. `position` counts the live senders before it."""
        if self._last_turn is None:
            return self._started + min(FIRST_BEAT, self._interval / 2) * (position + 1)
        if position == 0 and not self._has_beaten:  # it has just become the first
            return self._last_turn
        return self._last_turn + self._interval

    def note_beat(self) -> None:
        """Record that a sign of life has arrived."""
        self._last_turn = time.monotonic()
        self._has_beaten = True
        self._unix_beaten = time.time()
        if self._is_unreadable:
            self.postponed = int(network_time(self._host))

    async def take_turn(self, earlier: Sequence[Sender], senders: Sequence[Sender]) -> Answer:
        """Give a sign of life, unless one of the `earlier` senders says that it does."""
        self._has_beaten = False
        for sender in earlier:
            reply = await ask(self._host, sender.peer, {"request": "beating", "id": self._destination.id}) or {}
            if reply.get("is_beating") is True:
                self._last_turn = time.monotonic()
                return Answer()
        answer = await self._end_silence(senders) if self._is_ntfy else Answer()
        if not answer.reason:
            answer = await self._endpoint.beat()
        if not answer.reason:
            self.note_beat()
        return answer

    async def _end_silence(self, senders: Sequence[Sender]) -> Answer:
        """Tell the owner that the cluster is back, if ntfy has reported its silence."""
        silence = self._destination.silence
        if 0 <= time.time() - self._unix_beaten < silence:
            return Answer()
        answer, is_waiting = await self._endpoint.scheduled()
        if 400 <= answer.status < 500 and answer.status != 429:  # a token may have the right only to write
            self._is_unreadable = True
            last = max((whole_number(each.entry.get("postponed")) for each in senders), default=0)
            is_waiting = not last or network_time(self._host) - last < silence
        elif answer.reason:
            return answer
        if is_waiting:
            return Answer()
        answer = await self._endpoint.send(back_message(self._endpoint.origin))
        if not answer.reason:
            self._unix_beaten = time.time()  # so it is not repeated if the beat fails
        return answer
