"""Every use of a private name of the standard library. `TESTED_PYTHONS` lists the versions that have these names."""

from __future__ import annotations

import bz2
import logging
import os
import queue
import random
import selectors
import socket
import socketserver
import sys
import tempfile
import threading
import uuid
from asyncio import events, selector_events, tasks, unix_events
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # the private names have no types
    BaseSelector = selectors.SelectSelector
    _Untyped = Any
else:
    BaseSelector = selectors._BaseSelectorImpl
    _Untyped = object

_environ: Any = os.environ
_real_socket: Any = socket.socket


def use_process(environment: dict[bytes, bytes], log_handlers: list[logging.Handler]) -> None:
    _environ._data = environment
    logging.root.handlers = log_handlers


def leave_loop() -> Any:
    """Forget the running event loop and its task, and return them for `enter_loop`.

    Python knows one loop and one task for each real thread, not for each greenlet.
    """
    loop = events._get_running_loop()
    if loop is None:
        return None
    task = tasks.current_task(loop)
    if task is not None:
        tasks._leave_task(loop, task)
    events._set_running_loop(None)
    return loop, task


def enter_loop(left: Any) -> None:
    if left is not None:
        loop, task = left
        events._set_running_loop(loop)
        if task is not None:
            tasks._enter_task(loop, task)
        sys.set_asyncgen_hooks(loop._asyncgen_firstiter_hook, loop._asyncgen_finalizer_hook)


def workers_of(pool: ThreadPoolExecutor) -> int:
    return pool._max_workers


def replace_copies(monotonic: Callable[[], float], entropy: random.Random, lock: type, selector: type) -> None:
    """Replace what modules of the standard library have copied from other modules when they were imported."""
    for owner, name, value in (
        (threading, "_time", monotonic),
        (queue, "time", monotonic),
        (queue, "SimpleQueue", vars(queue)["_PySimpleQueue"]),  # the one in C would block the whole simulation
        (uuid, "_generate_time_safe", None),  # it would read the real clock
        (socketserver, "time", monotonic),
        (random, "_urandom", entropy.randbytes),
        (vars(tempfile)["_RandomNameSequence"], "rng", entropy),
        (threading, "_allocate_lock", lock),
        (threading, "RLock", vars(threading)["_PyRLock"]),  # the one in C would use real locks
        (socketserver, "_ServerSelector", selector),
        (bz2, "_builtin_open", open),
    ):
        setattr(owner, name, value)


class ReinitializedAtFork:
    """The base of a lock that modules can pass to `os.register_at_fork`."""

    def _at_fork_reinit(self) -> None:
        pass


class SocketFiles:
    """The base of a socket with `makefile`. As with a real one, its files keep it open."""

    _io_refs = 0
    _closed = False
    makefile = _real_socket.makefile
    _decref_socketios = _real_socket._decref_socketios

    def close(self) -> None:
        self._closed = True
        if self._io_refs <= 0:
            self.release()

    def release(self) -> None:
        raise NotImplementedError


class BaseLoop(selector_events.BaseSelectorEventLoop, _Untyped):  # type: ignore[misc]
    """An event loop that is woken by a function instead of a pipe, and has Unix sockets."""

    create_unix_server = unix_events._UnixSelectorEventLoop.create_unix_server
    create_unix_connection = unix_events._UnixSelectorEventLoop.create_unix_connection

    def __init__(self, selector: selectors.BaseSelector, wake: Callable[[], None], resolution: float) -> None:
        super().__init__(selector)
        self._clock_resolution = resolution
        self._write_to_self = wake

    def timers(self) -> list[object]:
        return [each for each in self._scheduled if not each.cancelled()]

    def _make_self_pipe(self) -> None:
        pass

    def _close_self_pipe(self) -> None:
        pass


class BaseChild:
    """The base of a result of `asyncio.create_subprocess_exec`. Callers close its pipes through a private name."""

    _transport = SimpleNamespace(close=lambda: None)
