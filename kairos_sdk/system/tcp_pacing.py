"""Applies `DelayControl` to a TCP socket, so that a large transfer gives way to other traffic.

Linux reports the round-trip time, and since 4.13 keeps a socket below a given rate with any congestion control. Both
need no privilege. On other systems, and within a wired LAN, the socket is left alone.
"""

from __future__ import annotations

import asyncio
import math
import socket
import struct
import sys
import threading
import time

from kairos_sdk.system.delay_control import DelayControl

LAN_ROUND_TRIP = 0.001
"""Seconds. A connection that has answered faster crosses no modem."""

INTERVAL = 0.05
"""Seconds between two updates of the rate."""

BULK = 32 << 10
"""Bytes after which the updates begin, so that small messages cause no timers."""

_SO_MAX_PACING_RATE = 47  # asm-generic/socket.h
_MAX_RATE = (1 << 31) - 1

_TCP_INFO = struct.Struct("16x I 4x I I 36x I 72x I I")
"""From `tcp_info` in linux/tcp.h: snd_mss, unacked, sacked, rtt, notsent_bytes and min_rtt. Times are microseconds."""


class TcpPacer:
    """Paces one connected socket. Call `sent` after each write in an event loop, or else `start_thread` once."""

    def __init__(self, connection: socket.socket | None) -> None:
        """Take the first sample. Anything but a TCP socket is ignored."""
        self._connection = connection
        self._control = DelayControl(time.time() - time.monotonic())
        self._written = 0
        self._is_watching = False
        self._update()

    @property
    def is_active(self) -> bool:
        """False if the socket needs no pacing, or allows none."""
        return self._connection is not None

    def sent(self, size: int) -> None:
        """Note a write. After enough bytes, update the rate regularly until all are acknowledged."""
        if self._connection is None or self._is_watching:
            return
        self._written += size
        if self._written >= BULK or self._control.window < math.inf:  # an old limit may no longer be needed
            self._written = 0
            self._watch()

    def start_thread(self) -> None:
        """Update the rate regularly until the socket is closed."""
        threading.Thread(target=self._watch_until_closed, name="tcp-pacer", daemon=True).start()

    def _watch(self) -> None:
        self._is_watching = self._update()
        if self._is_watching:
            asyncio.get_running_loop().call_later(INTERVAL, self._watch)

    def _watch_until_closed(self) -> None:
        while self.is_active:
            time.sleep(INTERVAL)
            self._update()

    def _update(self) -> bool:
        """Update the socket's rate. Return whether it still has data to deliver."""
        if sys.platform == "linux" and self._connection is not None:
            try:
                info = self._connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
                segment, unacknowledged, arrived_early, round_trip, unsent, least = _TCP_INFO.unpack(info)
                if min(least, round_trip) / 1e6 >= LAN_ROUND_TRIP:
                    self._pace(self._connection, round_trip / 1e6, (unacknowledged - arrived_early) * segment)
                    return bool(unacknowledged or unsent)
            except OSError, struct.error:  # the socket is closed, or the kernel too old
                pass
        self._connection = None
        return False

    def _pace(self, connection: socket.socket, round_trip: float, in_flight: int) -> None:
        self._control.measure(round_trip, in_flight, time.monotonic())
        rate = min(self._control.window / round_trip, _MAX_RATE)
        connection.setsockopt(socket.SOL_SOCKET, _SO_MAX_PACING_RATE, round(rate))
