"""Replaces threads, their locks and local values, and executors."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import anyio.to_thread

from kairos_testing.virtual.system import internals
from kairos_testing.virtual.system.kernel import Thread, kernel, replace, wait_for, wake_all

HANDOVER = (0.0001, 0.002)
"""The range of seconds until an executor begins a function."""


class Lock(internals.ReinitializedAtFork):
    def __init__(self) -> None:
        self._is_held = False
        self._waiters: list[Thread] = []

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if self._is_held:
            if not blocking:
                return False
            with _noting_locked_loop():
                if not wait_for(lambda: not self._is_held, self._waiters, None if timeout < 0 else timeout):
                    return False
        self._is_held = True
        return True

    def release(self, *_: object) -> None:
        self._is_held = False
        wake_all(self._waiters)

    def locked(self) -> bool:
        return self._is_held

    __enter__ = acquire
    __exit__ = release


@contextmanager
def _noting_locked_loop() -> Iterator[None]:
    """Tell `fsync` while a running event loop waits for another thread."""
    if asyncio._get_running_loop() is None:
        yield
        return
    locked = kernel.process.locked_loops
    locked.append(frame := sys._getframe(2))
    try:
        yield
    finally:
        locked.remove(frame)


class _Local:
    """`threading.local`."""

    def __getattribute__(self, name: str) -> Any:
        values = kernel.thread.locals.setdefault(id(self), {}) if kernel.thread else {}
        try:
            return values if name == "__dict__" else values[name]
        except KeyError:
            raise AttributeError(name) from None

    def __setattr__(self, name: str, value: object) -> None:
        self.__dict__[name] = value

    def __delattr__(self, name: str) -> None:
        del self.__dict__[name]


def _start(thread: threading.Thread) -> None:
    vars(thread)["simulated"] = Thread(kernel.process, thread.run)


def _is_alive(thread: threading.Thread) -> bool:
    simulated: Thread | None = vars(thread).get("simulated")
    return simulated is not None and simulated.is_alive


def _join(thread: threading.Thread, timeout: float | None = None) -> None:
    with _noting_locked_loop():
        wait_for(lambda: not _is_alive(thread), vars(thread)["simulated"].joiners, timeout)


def _submit(pool: ThreadPoolExecutor, function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Future[Any]:
    """Run a function in a new thread, after a random delay. A pool with one worker keeps the order."""
    future: Future[Any] = Future()
    running: list[Thread] = vars(pool).setdefault("running", [])
    earlier = running[-1:] if internals.workers_of(pool) == 1 else []

    def run() -> None:
        _join_all(earlier)
        earlier.clear()
        try:
            if future.set_running_or_notify_cancel():
                future.set_result(function(*arguments, **keywords))
        except BaseException as error:
            future.set_exception(error)
        running.remove(thread)

    thread = Thread(kernel.process, run, kernel.delays.uniform(*HANDOVER))
    running.append(thread)
    return future


def _shut_down(pool: ThreadPoolExecutor, wait: bool = True, **_: bool) -> None:
    if wait:
        with _noting_locked_loop():
            _join_all(list(vars(pool).get("running", ())))


def _join_all(threads: list[Thread]) -> None:
    for thread in threads:
        wait_for(lambda: not thread.is_alive, thread.joiners)  # noqa: B023 - called before the next iteration


async def _run_in_thread(function: Callable[..., Any], *arguments: Any, **_: object) -> Any:
    """Replace AnyIO's pool of threads, which is global and would be shared by all processes."""
    return await asyncio.to_thread(function, *arguments)


def install() -> None:
    real_ident = threading.get_ident()
    replace(
        threading,
        Lock=Lock,
        local=_Local,
        get_ident=lambda: id(kernel.thread) if kernel.thread else real_ident,
        current_thread=threading.main_thread,  # so that every process may handle signals
    )
    replace(threading.Thread, start=_start, join=_join, is_alive=_is_alive)
    replace(ThreadPoolExecutor, submit=_submit, shutdown=_shut_down)
    replace(anyio.to_thread, run_sync=_run_in_thread)
