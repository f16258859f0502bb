"""Waits for the kernel's rtnetlink notice that an address of this machine changed. Source: rtnetlink(7)."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress

_GROUPS = 0x10 | 0x100  # RTMGRP_IPV4_IFADDR, RTMGRP_IPV6_IFADDR (linux/rtnetlink.h)

DEBOUNCE = 0.1
"""Seconds between a notice and the end of `wait`: a new DHCP lease removes one address and adds another. Raising it
delays the word to peers; lowering it costs more work where containers start and stop all the time."""


class AddressMonitor:
    """Subscribes to rtnetlink's notices about addresses. Their content is not parsed: any notice ends the wait."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        with suppress(OSError):  # a sandbox without netlink: the caller's regular checks are all there is
            self._socket = socket.socket(
                socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC, socket.NETLINK_ROUTE
            )
            self._socket.bind((0, _GROUPS))

    async def wait(self, seconds: float) -> None:
        """Return when an address of this machine has changed, or after this many seconds."""
        if self._socket is None:
            await asyncio.sleep(seconds)
            return
        try:
            async with asyncio.timeout(seconds):
                await self._receive(self._socket)
        except TimeoutError:
            return
        await asyncio.sleep(DEBOUNCE)
        with suppress(OSError):
            while self._socket.recv(1 << 16):
                pass

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()

    async def _receive(self, source: socket.socket) -> None:
        with suppress(OSError):  # ENOBUFS: there were more notices than the socket's buffer holds
            await asyncio.get_running_loop().sock_recv(source, 1 << 16)
