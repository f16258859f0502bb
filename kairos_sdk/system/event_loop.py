"""Runs an event loop that has `add_reader`, child processes and signal handlers on every system."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any

if sys.platform == "win32":
    from kairos_sdk.system.windows_loop import WindowsLoop as _new_loop
else:
    _new_loop = None


MAX_THREADS = 64
"""The most threads of `asyncio.to_thread`; each starts only when all others are busy. Python's limit is 5 on one core,
so a few writes to a slow disk would hold up every read and name lookup."""


def run[T](main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine, as `asyncio.run` does."""
    with asyncio.Runner(loop_factory=_new_loop) as runner:
        runner.get_loop().set_default_executor(ThreadPoolExecutor(MAX_THREADS, "asyncio"))
        return runner.run(main)


def on_signals(callback: Callable[[], object], *names: str) -> None:
    """Call `callback` in the running loop on each of these signals, such as "SIGTERM", that this system has.

    On Windows, Ctrl-Break counts as SIGTERM. SIGHUP stays ignored under nohup(1).
    """
    loop = asyncio.get_running_loop()
    for name in names:
        number = getattr(signal, name, None)
        if number is None or (name == "SIGHUP" and signal.getsignal(number) is signal.SIG_IGN):
            continue
        if sys.platform == "win32":
            number = signal.SIGBREAK if name == "SIGTERM" else number
            signal.signal(number, lambda *_: loop.is_closed() or loop.call_soon_threadsafe(callback))
        else:
            loop.add_signal_handler(number, callback)
