"""Retransmit requests: a receiver requests the missing datagrams of a GSO packet. No I/O.

Some links, such as Wi-Fi, lose datagrams at random. A TCP stream in the tunnel would treat the loss as congestion and
slow down. So the receiver requests a lost datagram as soon as a later one has arrived, and opens the group when it is
complete. On paths with quick answers, later GSO packets wait for the group (`reorder_buffer.py`). So TCP sees no
loss.

This must not hide congestion from TCP. So the receiver requests nothing that is a sign of congestion:

- much loss: requests are limited to a share of the datagrams that arrived (`REQUEST_SHARE`);
- several losses in a row, as when a queue overflows (`MAX_MISSING`);
- any loss while there is a standing queue on the path, as when a router drops early (RFC 8289). The receiver infers one
  when all answers of `STANDING_TIME` took `STANDING_DELAY` longer than the quickest. Then it requests nothing for
  `CONGESTION_PAUSE`. A short-lived queue only indicates a burst or a busy CPU.
"""

from __future__ import annotations

from collections.abc import Iterable

from kairos_net_vpn.records.control_frames import MAX_REQUESTS, RetransmitRequest
from kairos_net_vpn.records.fragment_buffer import FragmentBuffer
from kairos_net_vpn.records.loss import LossCounter
from kairos_net_vpn.records.reassembly import Reassembler
from kairos_net_vpn.records.timers import NEVER

REQUEST_SHARE = 1 / 32
"""Datagrams that may be requested for each one that arrived. Raising it recovers worse paths, and hides more
congestion."""
MAX_REQUEST_CREDIT = 64.0
"""Maximum datagrams that may be requested in one burst. A session starts with this credit."""
MAX_MISSING = 8
"""Maximum missing datagrams of one group that are requested. Raising it recovers longer loss bursts, which more often
mean congestion."""
MAX_GROUP_REQUESTS = 3
"""Maximum retransmit requests for one group. With 1 % loss, including loss of requests, one group in ten thousand fails
at the second request. Each request costs a datagram."""
STANDING_DELAY = 0.010
"""Seconds of delay by a standing queue that stop the requests. CoDel (RFC 8289) begins to drop at 5 ms. Lowering it
stops requests on busy machines too, where datagrams wait in sockets. Raising it lets TCP fill queues that should be
short."""
STANDING_TIME = 0.1
"""Seconds for which all answers must be late (the interval of RFC 8289). Raising it ignores longer bursts, and fills a
queue for that much longer."""
CONGESTION_PAUSE = 1.0
"""Seconds without requests after a standing queue was seen."""
REORDER_TIMEOUT = 0.010
"""Minimum seconds that later super-packets are held for a requested group. No request is abandoned earlier, since a
busy machine may need a few milliseconds to answer. Raising it keeps TCP in order on longer paths too, but delays all
TCP flows between two nodes by that much when one of them loses a datagram."""
MAX_REORDER_TIMEOUT = 0.040
"""Maximum seconds that later super-packets are held; reached when busy machines answer slowly on a short path. TCP
retransmits a segment that is late by more than a round trip. This is well below its minimum retransmission timeout (200
ms)."""
TIMEOUT_SLACK = 0.0005
"""Seconds added to two round trips to get the retransmission timeout."""
MAX_RTT = 0.25
"""The initial and maximum smoothed round-trip time, in seconds. Raising it repeats a lost request later."""


class RetransmitRequests:
    """Tracks a session's pending retransmit requests, and how many more requests the session may send."""

    __slots__ = (
        "_awaited",
        "_awaited_until",
        "_credit",
        "_credited",
        "_due",
        "_last_answered_id",
        "_last_id",
        "_late_since",
        "_min_rtt",
        "_open",
        "_paused_until",
        "_reorder_timeout",
        "_smoothed_rtt",
        "timeout",
    )

    def __init__(self) -> None:
        self._credit = MAX_REQUEST_CREDIT
        self._credited = 0
        self._last_id = self._last_answered_id = 0
        self._open: dict[int, FragmentBuffer] = {}
        """Groups with an open request, by the number of the request. So the oldest is first."""
        self._due = NEVER
        """When the oldest open request times out."""
        self._awaited: FragmentBuffer | None = None
        """The cached result of `first_awaited`, valid until `_awaited_until`."""
        self._awaited_until = 0.0
        self._min_rtt = NEVER
        """The round-trip time without queueing: a smoothed minimum, which a single answer barely changes."""
        self._set_rtt(MAX_RTT)
        self._late_since = NEVER
        """The time since which all answers have been late; NEVER after a timely answer."""
        self._paused_until = 0.0

    def _set_rtt(self, rtt: float) -> None:
        """Set the smoothed round-trip time, in seconds, and recompute the timeouts from it."""
        self._smoothed_rtt = rtt
        self.timeout = 2 * rtt + TIMEOUT_SLACK
        """Seconds after which a request counts as lost."""
        self._reorder_timeout = min(max(REORDER_TIMEOUT, self.timeout), MAX_REORDER_TIMEOUT)

    def choose(self, reassembler: Reassembler, losses: LossCounter, now: float) -> list[RetransmitRequest]:
        """Return the retransmit requests to send now, at most MAX_REQUESTS.

        Answers arrive in the order of the requests. So a request or its answer was lost when a later one was answered,
        or when the timeout has passed. Then all missing datagrams of the group are requested again. A group with more
        missing datagrams than may be requested is left alone: they may only be late.
        """
        if now < reassembler.due:
            return []
        undecided = reassembler.undecided
        reassembler.undecided = []
        if reassembler.recovered:
            self._close_answered(reassembler.recovered, now)
        if now < self._paused_until:
            reassembler.undecided = undecided
            reassembler.due = self._paused_until
            return []
        if now >= self._due:
            undecided = self._close_lost(now) + undecided
        if not undecided:
            reassembler.due = self._due
            return []
        self._credit = min(MAX_REQUEST_CREDIT, self._credit + (losses.datagrams - self._credited) * REQUEST_SHARE)
        self._credited = losses.datagrams
        requests: list[RetransmitRequest] = []
        for fragments in undecided:
            if fragments.is_over:
                continue
            is_late = fragments.requests > 0 and now >= fragments.requested_at + self.timeout
            missing = fragments.missing(is_passed=is_late or losses.highest > fragments.counter)
            if (
                missing
                and fragments.requests == MAX_GROUP_REQUESTS
                and now >= fragments.first_requested_at + self._reorder_timeout
            ):
                self._set_rtt(min(2 * self._smoothed_rtt, MAX_RTT))
                reassembler.give_up(fragments.name)
            elif not missing or fragments.requests == MAX_GROUP_REQUESTS or len(requests) == MAX_REQUESTS:
                reassembler.undecided.append(fragments)
            elif len(missing) > min(MAX_MISSING, self._credit):
                fragments.is_hopeless = True
                self._awaited_until = 0.0
            else:
                reassembler.note_request(fragments.counter)
                requests.append(self._open_request(fragments, missing, now))
        reassembler.due = 0.0 if reassembler.undecided else self._due
        return requests

    def _close_answered(self, recovered: list[FragmentBuffer], now: float) -> None:
        """Close the retransmit requests that were fully answered, and measure their round-trip times."""
        for fragments in recovered:
            self._open.pop(fragments.request_id, None)
            self._last_answered_id = max(self._last_answered_id, fragments.request_id)
            self._measure_rtt(fragments, now)
        recovered.clear()
        if next(iter(self._open), NEVER) < self._last_answered_id:
            self._due = 0.0

    def _close_lost(self, now: float) -> list[FragmentBuffer]:
        """Close the retransmit requests that were lost or timed out. Return the chunks that still lack datagrams."""
        open_requests = self._open
        lost = []
        self._due = NEVER
        while open_requests:
            request_id, fragments = next(iter(open_requests.items()))
            if not fragments.is_over:
                due = fragments.requested_at + self.timeout
                if request_id > self._last_answered_id and now < due:
                    self._due = due
                    break
                lost.append(fragments)
            del open_requests[request_id]
        return lost

    def _open_request(self, fragments: FragmentBuffer, missing: list[int], now: float) -> RetransmitRequest:
        """Create and return a retransmit request for the missing datagrams of an encrypted chunk."""
        self._last_id += 1
        self._credit -= len(missing)
        fragments.request_id = self._last_id
        fragments.requested_at = now
        fragments.requests += 1
        if fragments.requests == 1:
            fragments.first_requested_at = now
        self._open[self._last_id] = fragments
        self._due = min(self._due, now + self.timeout)
        if self._awaited is None or fragments.counter <= self._awaited.counter:
            self._awaited_until = 0.0
        return RetransmitRequest(fragments.counter - fragments.group, fragments.group, bytes(missing))

    def first_awaited(self, waiting: Iterable[FragmentBuffer], now: float) -> int | None:
        """Return the counter of the oldest incomplete encrypted chunk that delays later GSO packets, or None."""
        first = self._awaited
        if now >= self._awaited_until or (first is not None and first.is_over):
            self._awaited, self._awaited_until = first, _ = self._find_first(waiting, now)
        return None if first is None else first.counter

    def _find_first(self, waiting: Iterable[FragmentBuffer], now: float) -> tuple[FragmentBuffer | None, float]:
        """Return the oldest encrypted chunk that still awaits retransmission, and the time at which waiting ends.

        Later GSO packets are delayed while this chunk is awaited.
        """
        first = None
        since = now - self._reorder_timeout
        if self._min_rtt <= REORDER_TIMEOUT:
            for fragments in waiting:
                if (
                    fragments.is_awaited
                    and fragments.requested_at > since
                    and (first is None or fragments.counter < first.counter)
                ):
                    first = fragments
        return first, NEVER if first is None else first.requested_at + self._reorder_timeout

    def _measure_rtt(self, fragments: FragmentBuffer, now: float) -> None:
        """Measure the round-trip time of an answered retransmit request.

        A group with several requests gives no exact value: any of them may have been answered (Karn's algorithm).
        """
        least = now - fragments.requested_at
        most = now - fragments.first_requested_at
        if least <= 0:
            return  # the datagram was delayed, not lost
        if self._min_rtt == NEVER:
            self._smoothed_rtt = self._min_rtt = most
            self._awaited_until = 0.0
        self._set_rtt(self._smoothed_rtt + (most - self._smoothed_rtt) / 8)
        if fragments.requests == 1:
            self._min_rtt += (least - self._min_rtt) / (8 if least < self._min_rtt else 256)
        if least <= self._min_rtt + STANDING_DELAY:
            self._late_since = NEVER
        elif self._late_since == NEVER:
            self._late_since = now
        elif now >= self._late_since + STANDING_TIME:
            self._paused_until = now + CONGESTION_PAUSE
