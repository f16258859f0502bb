"""Receives the kernel's notifications about changed network interfaces, addresses and routes (rtnetlink(7))."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Generic, TypeVar

from kairos_core.system import IS_LINUX
from kairos_core.system.addresses import netlink_socket

_T = TypeVar("_T")

DEBOUNCE = 0.1
"""Seconds that `Monitor.wait` collects further changes: a new DHCP lease removes one address and adds another."""

POLL_INTERVAL = 5.0
"""Seconds between two reads of the addresses on macOS and Windows. A lower value notices a new network sooner."""

# RTMGRP_* in linux/rtnetlink.h. Addresses and routes have one group for IPv4, and one for IPv6.
_LINK_GROUP = 0x1
_ADDRESS_GROUPS = 0x10 | 0x100
_ROUTE_GROUPS = 0x40 | 0x400


class Monitor:
    """Waits for this machine's addresses to change. If `links` is set, it watches interfaces too. Close after use."""

    def __init__(self, *, links: bool = False) -> None:
        self._socket = _subscribe(_ADDRESS_GROUPS | _LINK_GROUP * links)

    async def wait(self, seconds: float) -> None:
        """Wait until an address or a watched interface has changed since the last call, for at most `seconds`."""
        if self._socket is None:
            await asyncio.sleep(min(seconds, POLL_INTERVAL))
            return
        try:
            async with asyncio.timeout(seconds):
                with suppress(OSError):  # ENOBUFS: the notifications overflowed the socket buffer
                    await asyncio.get_running_loop().sock_recv(self._socket, 1)
        except TimeoutError:
            return
        await asyncio.sleep(DEBOUNCE)
        _drain(self._socket)

    def close(self) -> None:
        if self._socket:
            self._socket.close()


class Cache(Generic[_T]):
    """Keeps the result of `read` until the kernel reports a changed interface, address or route. Close after use."""

    def __init__(self, read: Callable[[], _T]) -> None:
        self._read = read
        self._socket = _subscribe(_LINK_GROUP | _ADDRESS_GROUPS | _ROUTE_GROUPS)
        self._result: list[_T] = []

    def get(self) -> _T:
        """Return the cached result, or call `read` again if the network has changed since the last call."""
        if self._socket is None or _drain(self._socket) or not self._result:
            self._result.clear()  # if `read` raises, the next call tries again
            self._result.append(self._read())
        return self._result[0]

    def close(self) -> None:
        if self._socket:
            self._socket.close()


def _subscribe(groups: int) -> socket.socket | None:
    if not IS_LINUX:
        return None
    notifications = netlink_socket(socket.SOCK_RAW)
    notifications.setblocking(False)
    notifications.bind((0, groups))
    return notifications


def _drain(notifications: socket.socket) -> bool:
    """Discard the pending netlink notifications, and return True if there were any."""
    found = False
    try:
        while notifications.recv(1):  # discards the rest of the notification
            found = True
    except BlockingIOError:
        return found
    except OSError:  # ENOBUFS: the notifications overflowed the socket buffer
        return True
    return found
