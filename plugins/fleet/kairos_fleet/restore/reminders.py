"""Tells the user what a long command is waiting for, also while the command is blocked in a request."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

INTERVAL = 15.0
"""Seconds between two reminders."""


@contextmanager
def reminding(say: Callable[[str], None], subject: str | Callable[[], str]) -> Iterator[None]:
    """Say "Still waiting for SUBJECT" every INTERVAL seconds, from another thread, until the block ends."""
    started, ended = time.monotonic(), threading.Event()

    def remind() -> None:
        while not ended.wait(INTERVAL):
            text = subject if isinstance(subject, str) else subject()
            say(f"  Still waiting for {text} ({time.monotonic() - started:.0f} s).")

    thread = threading.Thread(target=remind, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
