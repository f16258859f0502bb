"""A simulated network path between two reliable UDP connection ends, with virtual time and configurable faults."""

from __future__ import annotations

import heapq
import random
from dataclasses import dataclass, field

from kairos_transport_tls.reliable_udp.connection import UdpConnection
from kairos_transport_tls.reliable_udp.wire import decode_head

from kairos_core import MAX_DATAGRAM, ProtocolError

NAME = bytes(range(16))


@dataclass
class Faults:
    """The loss, duplication, delay and bandwidth of a simulated path."""

    loss: float = 0.0
    duplicates: float = 0.0
    delay: float = 0.05
    jitter: float = 0.0  # maximum extra delay in seconds, which reorders datagrams
    rate: float = 0.0  # datagrams per second; those queued longer than `queue` seconds are lost
    queue: float = 0.1
    seed: int = 0


@dataclass
class VirtualPath:
    """Both ends of a reliable UDP connection, and the datagrams in flight between them. `now` is virtual time."""

    faults: Faults
    now: float = 1000.0
    sent: list[int] = field(default_factory=lambda: [0, 0])
    ends: tuple[UdpConnection, UdpConnection] = field(init=False)
    received: tuple[bytearray, bytearray] = field(default_factory=lambda: (bytearray(), bytearray()))
    reads: list[bool] = field(default_factory=lambda: [True, True])
    dropped: list[str] = field(default_factory=list)
    _under_way: list[tuple[float, int, int, bytes]] = field(default_factory=list)
    _free_at: list[float] = field(default_factory=lambda: [0.0, 0.0])

    def __post_init__(self):
        self.random = random.Random(self.faults.seed)
        self.ends = UdpConnection(NAME, self.now, is_opener=True), UdpConnection(NAME, self.now, is_opener=False)

    def run(self, until, seconds):
        """Advance time until a condition holds; return False if it does not within `seconds`."""
        end = self.now + seconds
        for side in (0, 1):
            self._serve(side)
        while not until():
            next_timers = [connection.next_timer() for connection in self.ends]
            arrival = self._under_way[0][0] if self._under_way else float("inf")
            self.now = max(self.now, min(arrival, *next_timers))
            if self.now > end:
                self.now = end
                return False
            while self._under_way and self._under_way[0][0] <= self.now:
                _, _, side, datagram = heapq.heappop(self._under_way)
                self._deliver(side, datagram)
            for side in (0, 1):
                self.ends[side].handle_timer(self.now)
                self._serve(side)
        return True

    def _deliver(self, side, datagram):
        head, body = decode_head(datagram)
        assert head.id == NAME
        assert head.by_opener == (side == 1)
        try:
            self.ends[side].receive(head.type, body, self.now)
        except ProtocolError as error:
            self.dropped.append(str(error.drop))

    def _serve(self, side):
        connection = self.ends[side]
        while connection.has_unread and self.reads[side]:
            self.received[side].extend(connection.read(1 << 16))
        for datagram in connection.datagrams_to_send(self.now):
            assert len(datagram) <= MAX_DATAGRAM
            self.sent[side] += 1
            self._carry(1 - side, datagram)

    def _carry(self, side, datagram):
        faults, at = self.faults, self.now
        if faults.rate:
            at = self._free_at[side] = max(self._free_at[side], self.now) + 1 / faults.rate
            if at > self.now + faults.queue:
                self._free_at[side] -= 1 / faults.rate
                return
        copies = (self.random.random() >= faults.loss) + (self.random.random() < faults.duplicates)
        for _ in range(copies):
            arrival = at + faults.delay + self.random.random() * faults.jitter
            heapq.heappush(self._under_way, (arrival, self.random.getrandbits(60), side, datagram))
