"""One sender's work for one destination: it follows the shared record, and delivers what is due.

Every sender decides alike. The first one delivers at once, and each later one only after a wait in which nobody else
has. So a sender that is dead, hung or without Internet needs no election to be replaced.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace

from kairos_core import JobHost
from kairos_notify.decisions import Knowledge, Update, decide
from kairos_notify.delivery import MAX_RETRY_AFTER, Answer
from kairos_notify.destinations import Destination, Format, muted_at
from kairos_notify.endpoint import Endpoint, network_time
from kairos_notify.heartbeat import Heartbeat
from kairos_notify.messages import message_of
from kairos_notify.naming import NAME
from kairos_notify.pace import Pace
from kairos_notify.periods import Periods
from kairos_notify.problems import FAILING, Key
from kairos_notify.records import Failure, Record, Told, merge, read_failure, read_record, whole_number
from kairos_notify.samples import Sample
from kairos_notify.saved_record import SavedRecord
from kairos_notify.senders import Sender, senders_of, topic_of
from kairos_notify.tracker import Tracker
from kairos_notify.turn import Turn
from kairos_notify.wording import Background, failed_peers
from kairos_sdk.peers.entries import publish_entry

TAKE_OVER = 90.0
"""Seconds that a sender gives each earlier one. That covers the offset between their checks, and a slow delivery."""

WARM_UP = 60.0
"""Seconds after a start or a freeze in which a sender only listens, since its record may be outdated."""

MAX_GAP = 90.0
"""Seconds since the last sample beyond which this machine was frozen or suspended, or its clock was set."""

REMIND_AFTER = 86400.0
"""Seconds after which the open problems are sent again."""

FIRST_RETRY = 15.0
LAST_RETRY = 600.0
"""Seconds before a failed request is repeated. The pause doubles from the first value to the second."""

RECONNECT_TIME = 20.0
"""Seconds in which machines find each other once their network is back."""

CANCEL_ATTEMPTS = 4

Delivery = Callable[[], Awaitable[Answer | None]]
"""An attempt to deliver a message. It returns None if the message has to wait."""


class Channel:
    """Delivers to one destination. `run` has a task of its own, so a slow destination delays no other."""

    def __init__(self, host: JobHost, destination: Destination, key: bytes) -> None:
        self.destination = destination
        self.key = key
        self._host = host
        self._me = host.me.peer
        self._endpoint = Endpoint(host, destination, key)
        self.turn = Turn(host, destination.id)
        self.heartbeat = Heartbeat(host, destination, self._endpoint, self.turn)
        self._periods = Periods()
        self._tracker = Tracker()
        self._sample = Sample()
        self._observed = 0.0  # seconds without a gap
        self._sampled_at = -math.inf, -math.inf  # by the monotonic clock, and by the wall clock
        self._senders: list[Sender] = []
        self._saved = SavedRecord(host.state_directory / NAME / f"{destination.id}.record")
        self._record = self._saved.record
        self._missed: dict[Key, Told] = {}
        self._due_since: float | None = None
        self._reminded: float | None = None
        self._pace = Pace()
        self._failure: Failure | None = None
        self._failures = 0
        self._retry_at = 0.0
        self._reached_at: float | None = None  # when the destination has answered although this sender is cut off
        self._changed = asyncio.Event()
        self._entries: object = None
        self._follow()
        self._publish()

    @property
    def told(self) -> tuple[Told, ...]:
        """The problems that have a message, delivered or not, and whose end has none."""
        return (*self._missed.values(), *self._record.open)

    @property
    def has_silence(self) -> bool:
        """True if ntfy has a scheduled message from this cluster."""
        return self._record.has_silence

    def observe(self, sample: Sample) -> None:
        """Take in a sample."""
        seconds = self._since_sample()
        self._sampled_at = time.monotonic(), time.time()
        self._follow()
        # A destination that fails cannot be told so.
        problems = {key: each for key, each in sample.problems.items() if not self._is_own_failure(key)}
        self._sample = replace(sample, problems=problems)
        self._observed = 0.0 if seconds is None else self._observed + seconds
        if self.destination.format is not Format.HEARTBEAT:
            self._tracker.observe(self._sample, self.told, seconds or 0.0)
            self._periods.observe(self._tracker.tracks, self.told, int(network_time(self._host)))
        if not sample.is_cut_off:
            self._reached_at = None
        self._changed.set()

    def check_ledger(self) -> None:
        """Wake `run` if a sender's entry has changed."""
        entries = self._host.cluster_entries(topic_of(self.destination.id))
        if entries != self._entries:
            self._entries = entries
            self._changed.set()

    async def run(self) -> None:
        """Deliver until cancelled."""
        async with self._saved.writer:
            await self._deliver()

    async def _deliver(self) -> None:
        while True:
            self._changed.clear()
            self._follow()
            self._saved.update(self._record)
            self._publish()
            message_at, deliver = self._next_message()
            message_at = max(message_at, self.turn.yields_until)
            beat_at, beat = self._next_beat()
            if self._awaits_sample:  # `observe` ends the wait
                message_at = max(message_at, time.monotonic() + MAX_GAP)
                if self._sampled_at[0] < self._retry_at:  # a beat that fails would put the message off again
                    beat_at = max(beat_at, message_at)
            if (seconds := min(message_at, beat_at) - time.monotonic()) > 0:
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(seconds, LAST_RETRY)):
                        await self._changed.wait()
            elif message_at <= beat_at:
                await self._take_turn(deliver)
            else:
                self._note(await beat())

    async def cancel_silence(self) -> bool:
        """Cancel ntfy's scheduled message. Return False if that keeps failing."""
        for attempt in range(CANCEL_ATTEMPTS):
            await asyncio.sleep(attempt * FIRST_RETRY)
            if not (await self._endpoint.cancel()).reason:
                return True
        return False

    def _since_sample(self) -> float | None:
        """Return the seconds since the last sample, or None after a gap. In a suspend, only the wall clock runs."""
        seconds = time.monotonic() - self._sampled_at[0]
        return seconds if max(seconds, abs(time.time() - self._sampled_at[1])) <= MAX_GAP else None

    @property
    def _awaits_sample(self) -> bool:
        """True if a message is due, but its problem may have ended together with what has held it up."""
        if self._due_since is None or self._record.tested != self.destination.test:
            return False
        if self._reached_at is not None:
            return self._sampled_at[0] < self._reached_at + RECONNECT_TIME
        return self._sampled_at[0] < self._retry_at

    def _is_own_failure(self, key: Key) -> bool:
        return key[:2] == (FAILING, self.destination.name)

    def _follow(self) -> None:
        """Merge what the other senders have delivered."""
        self._senders = senders_of(self._host, self.destination)
        record = merge([self._record, *(read_record(each.entry) for each in self._senders)])
        if record.versions != self._record.versions:
            self._missed = {}
            self._due_since = None
            self._clear_failure()
        if self._reminded is None and record.reminded:  # only after a start does the wall clock matter
            age = min(max(network_time(self._host) - record.reminded, 0.0), REMIND_AFTER)
            self._reminded = time.monotonic() - age
        elif record.reminded != self._record.reminded:
            self._reminded = time.monotonic()
        self._record = record
        self._periods.follow(record, (each.entry for each in self._senders))

    def _publish(self) -> None:
        topic = topic_of(self.destination.id)
        published = self._host.cluster_entries(topic).get(self._me, {})
        entry = self._record.to_entry()
        if self._failure:
            entry["failure"] = list(self._failure)
        if postponed := self.heartbeat.postponed or whole_number(published.get("postponed")):
            entry["postponed"] = postponed
        if limit := self._endpoint.quota.limit:
            entry["daily_limit"] = limit
        if since := self._periods.since(self._record):
            entry["since"] = since
        publish_entry(self._host, topic, entry)

    @property
    def _sender_ids(self) -> list[str]:
        return [str(each.peer) for each in self._senders]

    def _earlier(self) -> list[Sender]:
        """Return the live senders before this one. Those that cannot deliver come last."""
        live = [each for each in self._senders if each.is_alive]
        live.sort(key=lambda each: read_failure(each.entry) is not None)
        peers = [each.peer for each in live]
        return live[: peers.index(self._me)] if self._me in peers else live

    def _free_at(self) -> float:
        """Return the time before which this sender must not try. Retry-After holds for all senders."""
        failures = (read_failure(each.entry) for each in self._senders)
        asked = max((each.retry_at for each in failures if each), default=0) - network_time(self._host)
        if 0 < asked <= MAX_RETRY_AFTER:
            self._retry_at = max(self._retry_at, time.monotonic() + asked)
        return self._retry_at

    def _next_message(self) -> tuple[float, Delivery]:
        """Return when this sender delivers the next message, and the function that does."""
        is_test = self._record.tested != self.destination.test
        update = None if is_test else self._decide()
        if not is_test and update is None:
            self._due_since = None
            if not self._missed and not self._has_beats:  # nothing is left that could fail again
                self._clear_failure()
                self._publish()
            return math.inf, self._test
        if self._due_since is None:
            self._due_since = time.monotonic()
        at = max(self._due_since, self._free_at())
        if update is None:
            return at + TAKE_OVER * self._position_for_test(), self._test
        at = max(at, self._pace.allows_at(update, self._sender_ids))
        return at + TAKE_OVER * len(self._earlier()), lambda: self._send(update)

    def _position_for_test(self) -> int:
        """Count the earlier senders, including those that have not yet published an entry for a new destination."""
        known = {each.peer for each in self._senders}
        chosen = [*self.destination.sealed_keys, self._me]
        before = chosen[: chosen.index(self._me)]
        return len(self._earlier()) + sum(peer not in known and self._host.is_alive(peer) for peer in before)

    def _decide(self) -> Update | None:
        if self._observed < WARM_UP or self._since_sample() is None:
            return None
        known = Knowledge(
            told={each.problem.key: each for each in self._record.open},
            missed=self._missed,
            muted=muted_at(self._host, network_time(self._host)),
            wants_reminder=self._wants_reminder,
        )
        return decide(self._tracker.tracks, known)

    @property
    def _wants_reminder(self) -> bool:
        return self._reminded is not None and time.monotonic() - self._reminded >= REMIND_AFTER

    @property
    def _has_beats(self) -> bool:
        is_tested = self._record.tested == self.destination.test
        return is_tested and (self.destination.format is Format.HEARTBEAT or self._record.has_silence)

    def _next_beat(self) -> tuple[float, Callable[[], Awaitable[Answer]]]:
        if not self._has_beats:
            return math.inf, self._test
        earlier = self._earlier()
        at = max(self.heartbeat.due_at(len(earlier)), self._free_at())
        asked = [] if self._failure else earlier  # only an attempt of its own can end this sender's failure
        return at, lambda: self.heartbeat.take_turn(asked, self._senders)

    async def _take_turn(self, deliver: Delivery) -> None:
        """Deliver, unless another sender just does or has done so. Then this one's wait begins again."""
        versions = self._record.versions
        with self.turn.taken():
            is_granted = await self.turn.is_granted_by(self._earlier())
            self._follow()
            if is_granted and self._record.versions == versions:
                if answer := await deliver():
                    self._note(answer)
            else:
                self._due_since = None

    async def _test(self) -> Answer:
        answer, has_silence = await self._endpoint.test()
        if not answer.reason:
            if self._record.has_silence and not has_silence:
                await self.cancel_silence()
            record = replace(self._record, tested=self.destination.test, has_silence=has_silence)
            if self.destination.format is Format.HEARTBEAT:  # the URL may have had another format before
                record = replace(record, open=())
            self._advance(record)
        return answer

    async def _send(self, update: Update) -> Answer | None:
        if self._sample.is_cut_off and self._reached_at is None:
            # If a machine that was cut off reaches the destination, its network has probably just come back.
            answer = await self._endpoint.probe()
            if not answer.reason:
                self._reached_at = time.monotonic()
                return None
        else:
            background = await self._background_of(update)
            answer = await self._endpoint.send(message_of(update, self._sample, self._endpoint.origin, background))
            self._reached_at = None
        if answer.reason:
            self._missed |= {each.problem.key: each for each in update.opened}
            return answer
        record = replace(self._record, open=update.applied_to(self._record.open))
        if self._wants_reminder or not self._record.open:
            record = replace(record, reminded=max(int(network_time(self._host)), record.reminded + 1))
            self._reminded = time.monotonic()
        for each in (*update.opened, *update.resolved):
            self._missed.pop(each.problem.key, None)
        self._pace.note(update, self._sender_ids, time.monotonic())
        self._advance(record)
        self.heartbeat.note_message()
        return answer

    async def _background_of(self, update: Update) -> Background:
        periods = dict(self._periods.known)
        peers = [it for each in (*update.opened, *update.ongoing) for it in failed_peers(each.problem, self._sample)]
        if not peers:
            return Background(periods=periods)
        from kairos_notify.effects import find_effects  # noqa: PLC0415 - a worker needs no Kubernetes client otherwise

        return Background(periods=periods, effects=await find_effects(self._host, peers))

    def _advance(self, record: Record) -> None:
        # The stored form has shorter texts. With it, this sender's record equals the others' copies.
        self._record = read_record(record.advanced(str(self._me), network_time(self._host)).to_entry())
        self._due_since = None
        self.turn.note_delivery()

    def _note(self, answer: Answer) -> None:
        """Schedule the next attempt. One failure alone is not published, unless somebody waits for it."""
        if not answer.reason:
            self._clear_failure()
            return
        pause = max(min(FIRST_RETRY * 2 ** min(self._failures, 10), LAST_RETRY), answer.retry_after)
        self._retry_at = time.monotonic() + pause
        self._failures += 1
        if self._failures > 1 or answer.retry_after or self._record.tested != self.destination.test:
            retry_at = int(network_time(self._host) + answer.retry_after) if answer.retry_after else 0
            self._failure = Failure(answer.reason, self.destination.test, retry_at)

    def _clear_failure(self) -> None:
        self._failure = None
        self._failures = 0
        self._retry_at = 0.0
