"""Splits a byte stream into segments, and retransmits each until it is acknowledged (RFC 9002, counting segments)."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from kairos_core import Drop, ProtocolError
from kairos_sdk.system.delay_control import DelayControl
from kairos_transport_tls.reliable_udp.congestion import Congestion, Pacer
from kairos_transport_tls.reliable_udp.receiver import INITIAL_RECEIVE_WINDOW
from kairos_transport_tls.reliable_udp.round_trip import RoundTrip
from kairos_transport_tls.reliable_udp.wire import SEGMENT_SIZE, Acknowledgement, Segment

_REORDERING = 3
"""A segment counts as lost when this many later datagrams have arrived (RFC 9002, 6.1.1). Raising it repairs losses
later, and mistakes less reordering for loss. Once a path has reordered segments, only time is used (RFC 8985)."""

_MAX_PROBE_PAUSE = 3.0
"""Maximum seconds between probes on a path that does not answer. Lowering it detects recovery sooner, and sends more to
a machine that is down."""

_COLLAPSE = 3
"""The congestion window is reset after this many consecutive unanswered probes (RFC 9002, 7.6)."""


@dataclass(slots=True)
class _Sent:
    serial: int
    at: float
    data: bytes
    is_again: bool  # retransmitted after a presumed loss


class Sender:
    """The sending half of a reliable UDP connection."""

    def __init__(self, unix_offset: float = 0.0) -> None:
        self.round_trip = RoundTrip()
        self._congestion = Congestion()
        self._delay_control = DelayControl(unix_offset)
        self._pacer = Pacer()
        self._unsent = bytearray()
        self._flight: dict[int, _Sent] = {}  # by segment number, in the order of their serial numbers
        self._lost: dict[int, bytes] = {}
        self._is_reordered = False
        self._number = 0
        self._serial = 0
        self._limit = INITIAL_RECEIVE_WINDOW
        # From the latest acknowledgements.
        self._expected = 0
        self._arrived = 0
        self._latest = 0
        self._probes = 0  # that are unanswered
        self._is_probing = False  # whether a probe is due
        self._sent_at = -math.inf
        self._lost_at = math.inf

    def write(self, data: bytes) -> None:
        """Queue bytes for sending."""
        self._unsent += data

    @property
    def unsent(self) -> int:
        """How many bytes have not been sent yet."""
        return len(self._unsent)

    @property
    def is_done(self) -> bool:
        """Whether all written data has been acknowledged."""
        return not (self._unsent or self._flight or self._lost)

    # -- acknowledgements

    def receive(self, said: Acknowledgement, now: float) -> None:
        """Handle an acknowledgement. Raises ProtocolError (malformed) if it covers data that was never sent."""
        if said.expected > self._number or said.latest > self._serial:
            raise ProtocolError(Drop.MALFORMED, "received an acknowledgement of data that was never sent")
        self._limit = max(self._limit, said.limit)
        self._latest = max(self._latest, said.latest)
        self._probes = 0
        # Grow the congestion window only if it was in use (RFC 9002, 7.8).
        in_flight = len(self._flight)
        was_used = in_flight * 2 > self._congestion.window
        for number in self._newly_arrived(said):
            sent = self._flight.pop(number, None)
            if self._lost.pop(number, None) is not None or (sent and sent.is_again and sent.serial > said.latest):
                self._is_reordered = True
                self._congestion.found()
            if sent is None:
                continue
            if sent.serial == said.latest:
                self._measure(now - sent.at, in_flight, now)
            if was_used:
                self._congestion.acknowledged(sent.at, has_queue=self.round_trip.has_queue, round_trip=now - sent.at)
        self._find_lost(now)

    def _measure(self, round_trip: float, in_flight: int, now: float) -> None:
        self.round_trip.measure(round_trip)
        self._delay_control.measure(round_trip, in_flight * SEGMENT_SIZE, now)
        self.round_trip.least = self._delay_control.least_round_trip

    def _newly_arrived(self, said: Acknowledgement) -> Iterable[int]:
        if said.expected < self._expected:  # an outdated acknowledgement that was reordered
            return ()
        numbers = [*range(self._expected, said.expected)]
        self._arrived >>= said.expected - self._expected
        self._expected = said.expected
        fresh = said.arrived & ~self._arrived & ((1 << self._number - said.expected) - 1)
        self._arrived |= fresh
        while fresh:
            lowest = fresh & -fresh
            numbers.append(said.expected + lowest.bit_length() - 1)
            fresh ^= lowest
        return numbers

    def _find_lost(self, now: float) -> None:
        """Mark segments as lost by the packet threshold or the time threshold (RFC 9002, 6.1)."""
        self._lost_at = math.inf
        until_lost = self.round_trip.until_probe if self._is_reordered else self.round_trip.until_lost
        lost = []
        for number, sent in self._flight.items():
            if sent.serial >= self._latest:
                break
            is_overtaken = self._latest - sent.serial >= _REORDERING and not self._is_reordered
            if not is_overtaken and now < sent.at + until_lost:
                self._lost_at = sent.at + until_lost
                break
            lost.append(number)
        for number in lost:
            sent = self._flight.pop(number)
            self._lost[number] = sent.data
            self._congestion.lost(sent.at, now, has_queue=self.round_trip.has_queue)

    # -- timers and sending

    def next_timer(self) -> float:
        """Return the time at which `handle_timer` and then `segments_to_send` must be called."""
        timer = min(self._lost_at, self._probe_at)
        return min(timer, self._pacer.opens_at) if self._has_next else timer

    @property
    def _probe_at(self) -> float:
        is_waiting = self._flight or (self._unsent and self._number >= self._limit)
        if self._is_probing or not is_waiting:
            return math.inf
        return self._sent_at + min(self.round_trip.until_probe * (1 << self._probes), _MAX_PROBE_PAUSE)

    def handle_timer(self, now: float) -> None:
        """Handle an expired timer: mark overdue segments as lost, or schedule a probe if no ACK has arrived."""
        if now >= self._lost_at:
            self._find_lost(now)
        elif now >= self._probe_at:
            self._is_probing = True
            self._probes += 1
            if self._probes == _COLLAPSE:
                self._congestion.collapsed()

    @property
    def _window(self) -> float:
        """The segments that may be in flight."""
        return min(self._congestion.window, self._delay_control.window / SEGMENT_SIZE)

    @property
    def _has_next(self) -> bool:
        """Whether a segment is waiting to be sent, and both the congestion and receive windows have room for it."""
        is_there = bool(self._lost) or (bool(self._unsent) and self._number < self._limit)
        return is_there and len(self._flight) < self._window

    def segments_to_send(self, now: float) -> Iterator[Segment]:
        """Yield the segments to send now, retransmissions first."""
        if self._is_probing and self._flight:  # resend the oldest, ignoring the window (RFC 9002, 6.2.4)
            number, sent = next(iter(self._flight.items()))
            del self._flight[number]
            yield self._send(number, sent.data, now, is_again=sent.is_again)
        while self._has_next and now >= self._pacer.opens_at:
            is_again = bool(self._lost)
            if is_again:
                number = next(iter(self._lost))
                data = self._lost.pop(number)
            else:
                number = self._number
                data = bytes(self._unsent[:SEGMENT_SIZE])
                del self._unsent[:SEGMENT_SIZE]
                self._number += 1
            yield self._send(number, data, now, is_again=is_again)

    def _send(self, number: int, data: bytes, now: float, *, is_again: bool) -> Segment:
        self._pacer.sent(now, self._window, self.round_trip.smoothed)
        self._flight[number] = _Sent(self.ping(now), now, data, is_again)
        return Segment(self._serial, number, data)

    @property
    def is_asking(self) -> bool:
        """True if a PING must be sent to learn the peer's receive window, because no other ACK is expected."""
        return self._is_probing

    def ping(self, now: float) -> int:
        """Allocate the next serial number, for an outgoing datagram that the peer must acknowledge."""
        self._serial = self._serial + 1
        self._sent_at = now
        self._is_probing = False
        return self._serial
