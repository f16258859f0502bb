"""Busy polling: the data plane polls for a while before it sleeps, since the next packet often comes soon.

Waking a process takes longer than handling a packet. In a virtual machine it takes even longer, since an idle virtual
CPU is handed back to the host. The kernel (net.core.busy_poll) and hypervisors (KVM's halt_poll_ns) poll for the
same reason. Between two polls the data plane yields the CPU to other processes. A budget limits the time that it
spends on polling.

Polling makes a stream 3 to 8 % faster, and halves a round trip after a pause. Sleeping instead while another process
needs the CPU gains up to 12 %.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable

REPLY_POLL_TIME = 300e-6
"""Seconds to poll for a reply. Raising it catches the replies of slower peers, and costs that much CPU time for
each packet without a reply. Two machines on a LAN, both asleep, answer in 200 to 300 us."""
MAX_SINGLE_WORK = 150e-6
"""If the work since the last wait took more seconds than this, it was more than one packet, and no reply is expected.
"""
REPLY_SHARE = 0.05
"""The share of all time that may be spent on polling for replies. The time spent on single packets is added to the
budget."""
MAX_BUDGET = 0.01
"""Maximum seconds of polling that a budget can accumulate."""

STREAM_POLL_TIME = 100e-6
"""Seconds to poll for the next datagrams of a stream. Raising it stays awake for slower streams."""
STREAM_SHARE = 0.01
"""The fraction of time that may be spent on unsuccessful polling for a stream. Successful polling is added to the
budget. Raising it costs more CPU time for slow streams; lowering it detects a fast stream later."""
MIN_YIELD_TIME = 20e-6
"""If sched_yield takes at least this many seconds, another process needs the CPU. Lowering it mistakes interrupts for
other processes; raising it polls while others could run."""
STREAM_TIMEOUT = 1
"""Milliseconds without a datagram after which a stream may be over: the shortest timeout of poll."""

NO_SOURCE = -1

Events = list[tuple[int, int]]
"""The file descriptor and event mask of each event, as select.poll returns them."""


class BusyPoll:
    """Waits for events like select.poll (in milliseconds), but busy-polls when a packet is likely to come soon.

    That is after a single packet, which may get a reply, and in a fast inbound stream. There each wake-up costs
    CPU time, the sender's if it is on this machine. If other processes want the CPU, it sleeps: the
    datagrams that arrive meanwhile are then handled together.
    """

    def __init__(
        self,
        poll: Callable[[float], Events],
        clock: Callable[[], float] = time.perf_counter,
        yield_processor: Callable[[], object] = os.sched_yield,
    ) -> None:
        self._poll = poll
        self._clock = clock
        self._yield_processor = yield_processor
        self.woke = clock()
        """When the last wait ended."""
        self._worked = 0.0
        self._reply_budget = MAX_BUDGET
        self._reply_budget_at = self.woke
        """The polling budget for replies in seconds, and when it was computed."""
        self._stream_budget = MAX_BUDGET
        self._stream_budget_at = self.woke
        """The polling budget for streams in seconds, and when it was computed."""
        self._source = NO_SOURCE
        self._events: Events = []
        """The events of the last wait. The wait before it ended at `_woke_before`."""
        self._woke_before = self.woke

    def wait_inbound(self) -> Events:
        """Busy-poll for the next datagrams of an inbound stream, then sleep for at most STREAM_TIMEOUT ms."""
        events = self._poll(0) or self._poll_stream() or self._poll(STREAM_TIMEOUT)
        self.woke = self._clock()
        self._events = []
        return events

    def wait_outbound(self) -> Events:
        """Wait for the next packets of an outbound stream, at most STREAM_TIMEOUT milliseconds.

        Without polling, since the process that writes the stream is on this machine and needs the CPU.
        """
        events = self._poll(STREAM_TIMEOUT)
        self.woke = self._clock()
        self._events = []
        return events

    def wait(self, timeout: float) -> Events:
        """Wait for events for at most `timeout` seconds (negative: no limit), and return them."""
        events = self._poll_reply(timeout) if self._was_single() else None
        if not events:
            events = self._poll(timeout * 1000)
        self._woke_before = self.woke
        self.woke = self._clock()
        self._events = events
        return events

    def _poll_stream(self) -> Events:
        """Busy-poll for a stream's next datagrams, until the time budget ends or another process needs the CPU."""
        began = now = self._clock()
        budget = min(MAX_BUDGET, self._stream_budget + (began - self._stream_budget_at) * STREAM_SHARE)
        events: Events = []
        if budget < STREAM_POLL_TIME:
            return events
        until = began + STREAM_POLL_TIME
        while now < until:
            self._yield_processor()
            events = self._poll(0)
            before = now
            now = self._clock()
            if now - before > MIN_YIELD_TIME:
                now = before  # the time of other processes does not count as polling
                break
            if events:
                break
        spent = now - began
        self._stream_budget_at = now
        self._stream_budget = budget + spent if events else budget - spent
        return events

    def _was_single(self) -> bool:
        """Return True if the last wait for events returned only one packet, so that a reply is likely to follow.

        Called before the next wait: at the end of the last one it would have delayed that packet.
        """
        before = self._source
        self._source = self._events[0][0] if len(self._events) == 1 else NO_SOURCE
        is_other = self._source != before or self.woke - self._woke_before >= REPLY_POLL_TIME
        return self._source != NO_SOURCE and is_other

    def _poll_reply(self, timeout: float) -> Events | None:
        """Busy-poll for a reply until the timeout or time budget ends. Return None if recent traffic was a burst."""
        began = self._clock()
        worked = began - self.woke
        if worked >= MAX_SINGLE_WORK:
            return None
        self._worked += worked
        if events := self._poll(0):
            return events
        self._reply_budget = min(
            MAX_BUDGET, self._reply_budget + (began - self._reply_budget_at) * REPLY_SHARE + self._worked
        )
        self._reply_budget_at = began
        self._worked = 0.0
        until = began + min(REPLY_POLL_TIME, self._reply_budget, REPLY_POLL_TIME if timeout < 0 else timeout)
        while (now := self._clock()) < until:
            self._yield_processor()
            if events := self._poll(0):
                now = self._clock()
                break
        self._reply_budget -= now - began
        return events
