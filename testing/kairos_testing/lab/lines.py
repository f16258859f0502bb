"""Access lines for the lab's internet: each has a rate, a buffer, delay and loss.

Not every kernel has netem, so the backbone runs this module with the arguments `DEVICE TABLE SECONDS`. A
packet routed into the TUN device crosses its sender's uplink and its receiver's downlink, and comes back out. The
program and the test share the file TABLE in memory, so changes and counts are seen at once.
"""

from __future__ import annotations

import ctypes
import heapq
import mmap
import os
import select
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import Random

from kairos_testing.lab.delay import open_tun

_JITTER_PERIOD = 0.05
"""Seconds for which a line keeps one random extra delay."""

_BATCH = 256
"""Packets that are read before those that are due get their turn."""


@dataclass(frozen=True, kw_only=True)
class Line:
    """A site's connection to its provider. Rates are in Mbit/s, and times in seconds."""

    up: float
    down: float
    round_trip: float
    up_buffer: float = 0.03
    """The longest time that a packet waits for the uplink. Further packets are dropped."""
    down_buffer: float = 0.03
    jitter: float = 0.0
    """The largest random extra delay in each direction. Packets stay in order."""
    loss: float = 0.0
    """The share of packets that is lost in each direction, from 0 to 1."""


FIBRE = Line(up=1000, down=1000, round_trip=0.004)
DSL = Line(up=10, down=50, round_trip=0.025, up_buffer=1.5, down_buffer=0.2)
MOBILE = Line(up=3, down=20, round_trip=0.05, up_buffer=2.0, down_buffer=0.5, jitter=0.02, loss=0.01)
SATELLITE = Line(up=3, down=20, round_trip=0.6, up_buffer=2.0, down_buffer=1.0, jitter=0.02, loss=0.002)


class Direction(ctypes.Structure):
    """The uplink or the downlink of one line."""

    carried: int
    idle_at: float
    last_arrival: float
    extra_delay_until: float

    _fields_ = (
        # The test writes these.
        ("rate", ctypes.c_double),  # bytes per second; 0 if there is no line
        ("buffer", ctypes.c_double),
        ("delay", ctypes.c_double),
        ("jitter", ctypes.c_double),
        ("loss", ctypes.c_double),
        ("is_cut", ctypes.c_bool),
        # The program writes these.
        ("carried", ctypes.c_uint64),  # bytes
        ("idle_at", ctypes.c_double),
        ("last_arrival", ctypes.c_double),
        ("extra_delay", ctypes.c_double),
        ("extra_delay_until", ctypes.c_double),
    )

    def carry(self, size: int, now: float, random: Random) -> float | None:
        """Return when a packet of `size` bytes reaches the other end, or None if it is lost."""
        if self.is_cut or self.idle_at - now > self.buffer:
            return None
        self.idle_at = max(self.idle_at, now) + size / self.rate
        self.carried += size
        if random.random() < self.loss:
            return None
        if self.idle_at >= self.extra_delay_until:
            self.extra_delay = random.uniform(0, self.jitter)
            self.extra_delay_until = self.idle_at + _JITTER_PERIOD
        self.last_arrival = max(self.last_arrival, self.idle_at + self.delay + self.extra_delay)
        return self.last_arrival


class Modem(ctypes.Structure):
    """Controls one line, and counts its traffic."""

    _fields_ = (("up", Direction), ("down", Direction))

    def use(self, line: Line) -> None:
        """Change the line's properties."""
        self.up.rate = line.up * 1e6 / 8
        self.up.buffer = line.up_buffer
        self.down.rate = line.down * 1e6 / 8
        self.down.buffer = line.down_buffer
        for direction in (self.up, self.down):
            direction.delay = line.round_trip / 2
            direction.jitter = line.jitter
            direction.loss = line.loss

    def cut(self) -> None:
        """Drop all packets silently. The router keeps its address."""
        self.up.is_cut = self.down.is_cut = True

    def restore(self) -> None:
        """Undo `cut`."""
        self.up.is_cut = self.down.is_cut = False

    @property
    def sent(self) -> int:
        """The bytes that the site has sent so far, with their IP headers."""
        return int(self.up.carried)

    @property
    def received(self) -> int:
        """The bytes that were sent to the site so far, with their IP headers."""
        return int(self.down.carried)


def shared_modems(table: Path) -> list[Modem]:
    """Map the file with all modems into memory, and create it if needed. The index is the number of the site."""
    layout = Modem * 256
    with table.open("a+b") as file:
        file.truncate(ctypes.sizeof(layout))
        return list(layout.from_buffer(mmap.mmap(file.fileno(), 0)))


def _site_number(address: bytes) -> int:
    """Return the N of 198.19.N.x, 192.0.1.N (see `upnp`) or 2001:db8:N::, or 0 for an address outside all sites."""
    if address.startswith(bytes([198, 19])):
        return address[2]
    if address.startswith(bytes([192, 0, 1])):
        return address[3]
    digits = address[4:6].hex()
    return int(digits) if digits.isdecimal() and int(digits) < 256 else 0


class Backbone:
    """Holds packets until they have crossed both lines. An end without a line only adds `delay` seconds."""

    def __init__(self, modems: list[Modem], delay: float) -> None:
        self._uplinks: list[Direction] = [modem.up for modem in modems]
        self._downlinks: list[Direction] = [modem.down for modem in modems]
        self._delay = delay
        self._random = Random()
        self._order = count()
        self._held: list[tuple[float, int, bytes, Direction | None]] = []  # with the downlink that is still ahead

    def receive(self, packet: bytes, now: float) -> None:
        """Take an IP packet from its sender."""
        if packet[0] >> 4 == 4:
            source, target = packet[12:16], packet[16:20]
        else:
            source, target = packet[8:24], packet[24:40]
        self._cross(self._uplinks[_site_number(source)], packet, now, self._downlinks[_site_number(target)])

    def arrived(self, now: float) -> list[bytes]:
        """Remove and return the packets that have reached their receivers."""
        packets = []
        while self._held and self._held[0][0] <= now:
            at, _, packet, downlink = heapq.heappop(self._held)
            if downlink is None:
                packets.append(packet)
            else:
                self._cross(downlink, packet, at, None)
        return packets

    def wait(self, now: float) -> float | None:
        """Return the seconds until `arrived` is due, or None if no packet is held."""
        return max(0.0, self._held[0][0] - now) if self._held else None

    def _cross(self, direction: Direction, packet: bytes, now: float, downlink: Direction | None) -> None:
        at = direction.carry(len(packet), now, self._random) if direction.rate else now + self._delay
        if at is not None:
            heapq.heappush(self._held, (at, next(self._order), packet, downlink))


def main() -> None:
    """Create the device and forward its packets until killed."""
    device, table, delay = sys.argv[1:]
    backbone = Backbone(shared_modems(Path(table)), float(delay))
    tun = open_tun(device)
    while True:
        select.select([tun], [], [], backbone.wait(time.monotonic()))
        now = time.monotonic()
        with suppress(BlockingIOError):
            for _ in range(_BATCH):
                backbone.receive(os.read(tun, 65536), now)
        for packet in backbone.arrived(now):
            os.write(tun, packet)
        time.sleep(0.001)  # waking up for each packet would take most of a core


if __name__ == "__main__":
    main()
