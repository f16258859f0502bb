"""Receives the kernel's notifications about changed network interfaces, addresses and routes (rtnetlink(7))."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from copy import copy
from functools import wraps
from typing import Any

from kairos_core.system import IS_LINUX
from kairos_core.system.addresses import netlink_socket

DEBOUNCE = 0.1
"""Seconds that `Monitor.wait` collects further changes: a new DHCP lease removes one address and adds another."""

POLL_INTERVAL = 5.0
"""Seconds between two reads of the addresses on macOS and Windows. A lower value notices a new network sooner."""

SETTLE = 1.0
"""Seconds for which `Cache` keeps the first result after a change. The kernel reports that an interface is down before
it deletes the interface's IPv4 routes, and never reports that deletion."""

MAX_AGE = 300.0
"""Seconds for which `Cache` keeps any other result. Some changes are never reported, such as the new alias of an
interface that is down."""

_MAX_DRAINED = 10_000
"""Notifications that are discarded at once: more than a socket holds, but finite during a flood."""

# RTMGRP_* in linux/rtnetlink.h. Addresses and routes have one group for IPv4, and one for IPv6.
_LINK_GROUP = 0x1
_ADDRESS_GROUPS = 0x10 | 0x100
_ROUTE_GROUPS = 0x40 | 0x400
_NEXTHOP_GROUP = 1 << 31  # the routes through a deleted next hop vanish without a notification of their own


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


class Cache[T]:
    """Keeps the result of `read` until the kernel reports a changed interface, address or route. Close after use."""

    def __init__(self, read: Callable[[], T]) -> None:
        self._read = read
        self._socket = _subscribe(_LINK_GROUP | _ADDRESS_GROUPS | _ROUTE_GROUPS | _NEXTHOP_GROUP)
        self._result: list[T] = []
        self._expires_at = 0.0

    def get(self) -> T:
        """Return the cached result, or call `read` again if the network has changed since the last call."""
        has_changed = self._socket is None or _drain(self._socket) or not self._result
        now = time.monotonic()
        if has_changed or now >= self._expires_at:
            self._result.clear()  # if `read` raises, the next call tries again
            self._result.append(self._read())
            self._expires_at = now + (SETTLE if has_changed else MAX_AGE)
        return self._result[0]

    def expire(self) -> None:
        """Make the next call of `get` read again. Any thread may call this."""
        self._expires_at = 0.0

    def close(self) -> None:
        if self._socket:
            self._socket.close()


_Results = Cache[dict[object, Any]]
_CACHED: ContextVar[tuple[tuple[int, int], _Results] | None] = ContextVar("netlink reads", default=None)
"""The thread that called `cached_reads`, and its results by function and arguments."""


@contextmanager
def cached_reads() -> Iterator[None]:
    """Cache the functions that are marked `until_changed`, for this task and for those that it starts.

    Other threads and forked processes always ask the kernel, because they may be in another network namespace.
    """
    try:
        results: _Results = Cache(dict)
    except OSError:  # netlink is forbidden, which each read reports by itself
        yield
        return
    token = _CACHED.set((_this_thread(), results))
    try:
        with closing(results):
            yield
    finally:
        _CACHED.reset(token)


def until_changed[**P, T](read: Callable[P, T]) -> Callable[P, T]:
    """Mark a function whose result depends only on its arguments, and on the interfaces, addresses and routes.

    It must raise if it cannot read them, or its substitute would be cached. Each caller gets a shallow copy.
    """

    @wraps(read)
    def cached(*arguments: P.args, **options: P.kwargs) -> T:
        scope = _CACHED.get()
        if scope is None or scope[0] != _this_thread():
            return read(*arguments, **options)
        results = scope[1].get()
        key = (read, arguments, *options.items())
        if key not in results:
            results[key] = read(*arguments, **options)
        result: T = results[key]
        return copy(result)

    return cached


def forget_reads() -> None:
    """Discard the results that `cached_reads` keeps."""
    if scope := _CACHED.get():
        scope[1].expire()


def _this_thread() -> tuple[int, int]:
    return os.getpid(), threading.get_ident()


def _subscribe(groups: int) -> socket.socket | None:
    if not IS_LINUX:
        return None
    notifications = netlink_socket(socket.SOCK_RAW)
    notifications.setblocking(False)
    notifications.bind((0, groups))
    return notifications


def _drain(notifications: socket.socket) -> bool:
    """Discard the pending netlink notifications, and return True if there were any."""
    for count in range(_MAX_DRAINED):
        try:
            notifications.recv(1)  # discards the rest of the notification
        except BlockingIOError:
            return count > 0
        except OSError as error:
            # After an overflow, the kernel drops all further notifications until the queue has been emptied.
            if error.errno != errno.ENOBUFS:
                break
    return True
