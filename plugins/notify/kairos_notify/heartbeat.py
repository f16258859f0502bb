"""Gives a destination regular signs of life, so that it notices when no machine can send any more."""

from __future__ import annotations

import time
from collections.abc import Sequence
from itertools import takewhile

from kairos_core import JobHost
from kairos_notify.delivery import TIME_LIMIT, Answer
from kairos_notify.destinations import Destination, Format
from kairos_notify.endpoint import Endpoint, network_time
from kairos_notify.messages import back_message
from kairos_notify.quota import POSTPONE_SHARE
from kairos_notify.records import whole_number
from kairos_notify.senders import Sender, ask, senders_of
from kairos_notify.turn import Turn

INTERVAL = 300.0
"""Seconds between two requests to a heartbeat service."""

FIRST_BEAT = 20.0
"""Seconds after a start in which a sender finds the others. Each later sender waits as long again."""


class Heartbeat:
    """The signs of life of one sender. They are not in the ledger, because every member would save each of them."""

    def __init__(self, host: JobHost, destination: Destination, endpoint: Endpoint, turn: Turn | None = None) -> None:
        self._host = host
        self._destination = destination
        self._endpoint = endpoint
        self._is_ntfy = destination.format is Format.NTFY
        self._turn = turn or Turn(host, destination.id)
        self._started = time.monotonic()
        self._last_turn: float | None = None
        self._has_beaten = False  # in the last turn
        self._unix_beaten = 0.0  # by this machine's own clock, which also runs during a suspend
        self._is_unreadable = False
        self._is_outdated = False
        self._waits_until = 0.0  # for another sender, which says that the cluster is back
        self.postponed = 0
        """The Unix time of the last beat if ntfy cannot be asked about it, and otherwise 0."""

    @property
    def _interval(self) -> float:
        if not self._is_ntfy:
            return INTERVAL
        # Only the sender that beats knows the current delay. The others must look in time for the shortest one.
        return POSTPONE_SHARE * (self._endpoint.delay if self._has_beaten else self._destination.silence)

    @property
    def is_beating(self) -> bool:
        """True if this sender gives the signs of life, and the last one has arrived. The next may be under way."""
        return self._has_beaten and time.monotonic() - (self._last_turn or 0.0) < 1.2 * self._interval + TIME_LIMIT

    def due_at(self, position: int) -> float:
        """Return the time of this sender's next turn. `position` counts the live senders before it."""
        if self._is_outdated or self._waits_until:
            return self._waits_until
        if self._last_turn is None:
            return self._started + min(FIRST_BEAT, self._interval / 2) * (position + 1)
        if position == 0 and not self._has_beaten:  # it has just become the first
            return self._last_turn
        return self._last_turn + self._interval

    def note_message(self) -> None:
        """Postpone at once. A phone that asks ntfy for all since this message misses one that was scheduled earlier."""
        self._is_outdated = True

    def note_beat(self) -> None:
        """Record that a sign of life has arrived."""
        self._last_turn = time.monotonic()
        self._has_beaten = True
        self._unix_beaten = time.time()
        if self._is_unreadable:
            self.postponed = int(network_time(self._host))

    async def take_turn(self, earlier: Sequence[Sender], senders: Sequence[Sender]) -> Answer:
        """Give a sign of life, unless one of the `earlier` senders says that it does."""
        asked = () if self._is_outdated else earlier
        self._is_outdated = False
        self._waits_until = 0.0
        for sender in asked:
            reply = await ask(self._host, sender.peer, {"request": "beating", "id": self._destination.id}) or {}
            if reply.get("is_beating") is True:
                self._has_beaten = False
                self._last_turn = time.monotonic()
                return Answer()
        answer, was_silent = await self._was_silent(senders)
        if was_silent:
            answer = await self._end_silence(senders)
        elif not answer.reason:
            answer = await self._endpoint.beat()
        if answer.reason or self._waits_until:
            self._has_beaten = False
        else:
            self.note_beat()
        return answer

    async def _was_silent(self, senders: Sequence[Sender]) -> tuple[Answer, bool]:
        """Find out whether ntfy has reported the silence of the cluster."""
        if not self._is_ntfy or 0 <= time.time() - self._unix_beaten < self._endpoint.delay:
            return Answer(), False
        answer, is_waiting = await self._endpoint.scheduled()
        if 400 <= answer.status < 500 and answer.status != 429:  # a token may have the right only to write
            self._is_unreadable = True
            await self._endpoint.update_delay()
            last = max((whole_number(each.entry.get("postponed")) for each in senders), default=0)
            return Answer(), bool(last) and network_time(self._host) - last >= self._endpoint.delay
        return answer, not (answer.reason or is_waiting)

    async def _end_silence(self, senders: Sequence[Sender]) -> Answer:
        """Tell the owner that the cluster is back, and beat. If another sender is doing that, wait for it."""
        # After an outage, the senders disagree on who is alive and who fails. Only this order is the same for all.
        before = list(takewhile(lambda each: each.peer != self._host.me.peer, senders))
        with self._turn.taken():
            if time.monotonic() < self._turn.yields_until or not await self._turn.is_granted_by(before):
                self._waits_until = time.monotonic() + min(FIRST_BEAT, self._interval)
                return Answer()
            # A sender that could not be asked may have finished in the meantime.
            answer, was_silent = await self._was_silent(senders_of(self._host, self._destination))
            if was_silent:
                # While Android shows this outage, it would replace it with the next one without a sound.
                await self._endpoint.cancel()
                answer = await self._endpoint.send(back_message(self._endpoint.origin))
            if answer.reason:
                return answer
            self._unix_beaten = time.time()  # so the message is not repeated if the beat fails
            answer = await self._endpoint.beat()
            self._turn.note_delivery()
            return answer
