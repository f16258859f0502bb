"""Delays the packets that a router forwards: `python -m kairos_testing.lab.delay DEVICE SECONDS`.

Not every kernel has netem. Packets routed into this TUN device come back out of it after the delay.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

# Source: linux/if_tun.h.
_TUNSETIFF = 0x400454CA
_IFF_TUN = 0x0001
_IFF_NO_PI = 0x1000


def open_tun(device: str) -> int:
    """Create a TUN device, and return its non-blocking file descriptor."""
    tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH22x", device.encode(), _IFF_TUN | _IFF_NO_PI))
    return tun


def main() -> None:
    """Create the device and forward its packets until killed."""
    device = sys.argv[1]
    seconds = float(sys.argv[2])
    tun = open_tun(device)
    held: deque[tuple[float, bytes]] = deque()
    while True:
        wait = max(0.0, held[0][0] - time.monotonic()) if held else None
        if select.select([tun], [], [], wait)[0]:
            held.append((time.monotonic() + seconds, os.read(tun, 65536)))
        while held and held[0][0] <= time.monotonic():
            os.write(tun, held.popleft()[1])


if __name__ == "__main__":
    main()
